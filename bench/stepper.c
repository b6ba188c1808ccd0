/* stepper hold THREAD...    keeps threads asleep
 * stepper FILE THREAD       single-steps a thread on x86-64
 * Both run until SIGTERM. FILE has the number of steps, which the reader resets while the thread sleeps, and then the steps. */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/ptrace.h>
#include <sys/user.h>
#include <sys/wait.h>
#include <unistd.h>

typedef struct user_regs_struct Registers;
/* `written` is the address of an atomic write, or 0. A lock is a word that a compare-and-swap takes from 0 to 1. */
typedef struct { uint64_t instruction, stack, written, takes_lock; } Step;
typedef struct { uint64_t count; Step steps[]; } Trace;

static void decode_atomic(int id, Step *step, const Registers *r, const Registers *after) {
    long words[2] = {ptrace(PTRACE_PEEKTEXT, id, r->rip, 0)};
    const uint8_t *code = (uint8_t *)words;
    int is_locked = 0;
    for (; *code == 0x66 || *code == 0xf0; code++) is_locked |= *code == 0xf0;
    int rex = *code >> 4 == 4 ? *code++ : 0, opcode = *code++;
    if (opcode == 0x0f) opcode = 0x0f00 | *code++;
    int is_exchange = (opcode | 1) == 0x87, is_compare = (opcode | 1) == 0x0fb1, mode = *code >> 6, base = *code & 7;
    if (mode == 3 || !(is_locked || is_exchange)) return;
    words[1] = ptrace(PTRACE_PEEKTEXT, id, r->rip + 8, 0);
    uint64_t values[] = {r->rax, r->rcx, r->rdx, r->rbx, r->rsp, r->rbp, r->rsi, r->rdi,
                         r->r8, r->r9, r->r10, r->r11, r->r12, r->r13, r->r14, r->r15};
    int is_relative = mode == 0 && base == 5;
    code++;
    if (base == 4) {
        int index = (*code >> 3 & 7) | (rex & 2) << 2;
        if (index != 4) step->written = values[index] << (*code >> 6);
        base = *code++ & 7;
    }
    int32_t displacement = mode == 1 ? (int8_t)*code : 0;
    if (mode == 2 || is_relative) memcpy(&displacement, code, 4);
    step->written += displacement + (is_relative ? after->rip : values[base | (rex & 1) << 3]);
    int has_succeeded = after->eflags & 0x40;
    step->takes_lock = is_compare && has_succeeded && (uint8_t)r->rax == 0
        && (uint8_t)ptrace(PTRACE_PEEKDATA, id, step->written, 0) == 1;
}

static int stop(int id) {
    int status;
    return !ptrace(PTRACE_INTERRUPT, id, 0, 0) && waitpid(id, &status, __WALL) == id && WIFSTOPPED(status);
}

/* A thread that is stopped anywhere else could hold a lock. */
static void stop_asleep(int id) {
    /* It may have ended. If ptrace is not allowed at all, stepping fails below. */
    if (ptrace(PTRACE_SEIZE, id, 0, 0)) return perror("ptrace");
    for (Registers r; stop(id) && !ptrace(PTRACE_GETREGS, id, 0, &r); usleep(1000)) {
        long error = -(long)r.rax;
        if ((long)r.orig_rax >= 0 && (error == EINTR || error >= 512)) return;
        ptrace(PTRACE_CONT, id, 0, 0);
    }
}

/* Interrupting a system call ends its step, and that trap must not reach the program. */
static void detach(int id) {
    struct __ptrace_peeksiginfo_args first = {.nr = 1};
    if (!stop(id)) return;
    for (siginfo_t pending; ptrace(PTRACE_PEEKSIGINFO, id, &first, &pending) > 0 && pending.si_signo == SIGTRAP;) {
        ptrace(PTRACE_CONT, id, 0, 0);
        waitpid(id, 0, __WALL);
    }
    ptrace(PTRACE_DETACH, id, 0, 0);
}

/* The signal ends a wait. If it arrives between two waits, the alarm ends the process. */
static void interrupt(int signal) { alarm(60); }

static void announce(void) {
    puts("attached");
    fflush(stdout);
}

int main(int count, char **arguments) {
    for (int index = 2; index < count; index++) stop_asleep(atoi(arguments[index]));
    if (!strcmp(arguments[1], "hold")) return announce(), pause();
    int file = open(arguments[1], O_RDWR), id = atoi(arguments[2]);
    size_t size = lseek(file, 0, SEEK_END);
    volatile Trace *trace = mmap(0, size, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    Registers before, now;
    if (ptrace(PTRACE_GETREGS, id, 0, &before)) return 1;
    sigaction(SIGTERM, &(struct sigaction){.sa_handler = interrupt}, 0);
    announce();
    for (; !ptrace(PTRACE_SINGLESTEP, id, 0, 0) && waitpid(id, 0, __WALL) == id && !ptrace(PTRACE_GETREGS, id, 0, &now); before = now) {
        /* An instruction with a repeat prefix counts once. */
        if (before.rip == now.rip) continue;
        Step step = {before.rip, before.rsp};
        decode_atomic(id, &step, &before, &now);
        if (trace->count + 1 == size / sizeof step) return fputs("too many steps\n", stderr), 1;
        trace->steps[trace->count++] = step;
    }
    detach(id);
}
