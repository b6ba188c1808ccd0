// The floor of the machine: what a broker cannot do better than, on one thread.
//
//   floor receive|crc|append --bytes N [--file F]
//       takes N bytes from a loopback socket in 256 KiB windows; + CRC-32C; + append to a file
//   floor serve FILE...
//       a bare sendfile loop: prints its port, then sends the files again and again, 1 MiB a call, to each
//       connection in turn until that is closed
//   floor tail DIRECTORY PARTITIONS CONSUMERS BATCH_BYTES BATCHES_PER_SECOND SECONDS
//       a bare tailing loop: receives each batch of a paced producer, appends it to the next partition's file,
//       acknowledges it, and sends it to each consumer, which has asked for it with a short request
//
// The first form prints one JSON object: MiB/s and MiB per CPU-second of the receiving side. The last form prints the
// batches, the seconds and the CPU-seconds of the loop.

#define _GNU_SOURCE
#include "crc32c.h"
#include "wire.h"
#include <signal.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <sys/resource.h>
#include <sys/sendfile.h>
#include <sys/stat.h>
#include <sys/wait.h>

static int listen_on(struct sockaddr_in *at) {
    int fd = socket(AF_INET, SOCK_STREAM | SOCK_CLOEXEC, 0);
    socklen_t length = sizeof *at;
    *at = (struct sockaddr_in){.sin_family = AF_INET, .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
    if (fd < 0 || bind(fd, (struct sockaddr *)at, sizeof *at) < 0 || listen(fd, 16) < 0 ||
        getsockname(fd, (struct sockaddr *)at, &length) < 0)
        die("listen: %s", strerror(errno));
    return fd;
}

static _Noreturn void serve(int count, char **files) {
    struct sockaddr_in at;
    int listener = listen_on(&at);
    printf("%d\n", ntohs(at.sin_port));
    fflush(stdout);
    signal(SIGPIPE, SIG_IGN);
    int fds[1024];
    off_t sizes[1024];
    if (count > 1024) die("too many files: %d, limit 1024", count);
    for (int i = 0; i < count; i++) {
        struct stat st;
        if ((fds[i] = open(files[i], O_RDONLY)) < 0 || fstat(fds[i], &st) < 0) die("%s: %s", files[i], strerror(errno));
        sizes[i] = st.st_size;
    }
    for (;;) {
        int to = accept(listener, NULL, NULL), one = 1;
        if (to < 0) die("accept: %s", strerror(errno));
        setsockopt(to, IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        for (int i = 0, open = 1; open; i = (i + 1) % count)
            for (off_t offset = 0; open && offset < sizes[i];)
                if (sendfile(to, fds[i], &offset, 1 << 20) <= 0) open = 0;
        close(to);
    }
}

static double cpu_now(void) {
    struct timespec t;
    clock_gettime(CLOCK_PROCESS_CPUTIME_ID, &t);
    return (double)t.tv_sec + (double)t.tv_nsec / 1e9;
}

// A fetch request and a produce response have about this size.
enum { SHORT_BYTES = 100, MAX_PEERS = 64, MAX_FILES = 1024 };

static void receive_all(int fd, void *data, size_t length) {
    if (recv(fd, data, length, MSG_WAITALL) != (ssize_t)length) die("recv: the peer has closed the connection");
}

// Starts a client that sends `count` requests, one at a time and at least `interval` seconds apart on average.
static void start_client(const struct sockaddr_in *at, size_t request, size_t response, int count, double interval) {
    pid_t child = fork();
    if (child < 0) die("fork: %s", strerror(errno));
    if (child > 0) return;
    prctl(PR_SET_PDEATHSIG, SIGKILL);
    unsigned char *buffer = map_buffer(request + response);
    int fd = connect_to(at, 0);
    double began = now();
    for (int i = 0; i < count; i++) {
        double wait = began + i * interval - now();
        if (wait > 0) usleep((useconds_t)(wait * 1e6));
        if (send_all(fd, buffer, request) < 0) die("send: %s", strerror(errno));
        receive_all(fd, buffer, response);
    }
    _exit(0);
}

static int tail(char **arguments) {
    int partitions = atoi(arguments[1]), consumers = atoi(arguments[2]), files[MAX_FILES], peers[MAX_PEERS];
    size_t size = (size_t)atoi(arguments[3]);
    double rate = atof(arguments[4]);
    int count = (int)(rate * atof(arguments[5])), poller = epoll_create1(EPOLL_CLOEXEC), one = 1;
    if (partitions < 1 || partitions > MAX_FILES || consumers < 0 || consumers >= MAX_PEERS || size < SHORT_BYTES || count < 1)
        die("floor tail needs 1 to %d partitions, under %d consumers, and a batch of %d bytes or more", MAX_FILES, MAX_PEERS, SHORT_BYTES);
    for (int i = 0; i < partitions; i++)
        if ((files[i] = open(arguments[0], O_TMPFILE | O_WRONLY | O_CLOEXEC, 0600)) < 0) die("%s: %s", arguments[0], strerror(errno));
    struct sockaddr_in at;
    int listener = listen_on(&at);
    // The producer is the last peer, so that it finds the consumers connected.
    for (int i = 0; i <= consumers; i++) {
        if (i < consumers) start_client(&at, SHORT_BYTES, size, count, 0);
        else start_client(&at, size, SHORT_BYTES, count, 1 / rate);
        if ((peers[i] = accept(listener, NULL, NULL)) < 0) die("accept: %s", strerror(errno));
        setsockopt(peers[i], IPPROTO_TCP, TCP_NODELAY, &one, sizeof one);
        epoll_ctl(poller, EPOLL_CTL_ADD, peers[i], &(struct epoll_event){.events = EPOLLIN, .data.fd = peers[i]});
    }
    unsigned char *buffer = map_buffer(size);
    double began = now(), cpu_before = cpu_now();
    for (int done = 0; done < count;) {
        struct epoll_event events[MAX_PEERS];
        for (int i = 0, ready = epoll_wait(poller, events, MAX_PEERS, -1); i < ready && done < count; i++) {
            int fd = events[i].data.fd, is_batch = fd == peers[consumers];
            receive_all(fd, buffer, is_batch ? size : SHORT_BYTES);
            if (!is_batch) continue;
            if (write(files[done++ % partitions], buffer, size) != (ssize_t)size) die("write: %s", strerror(errno));
            for (int peer = consumers; peer >= 0; peer--)
                if (send_all(peers[peer], buffer, peer == consumers ? SHORT_BYTES : size) < 0) die("send: %s", strerror(errno));
        }
    }
    printf("{\"batches\": %d, \"seconds\": %.3f, \"cpu_seconds\": %.6f}\n", count, now() - began, cpu_now() - cpu_before);
    while (wait(NULL) > 0) continue;
    return 0;
}

int main(int argc, char **argv) {
    if (argc == 8 && !strcmp(argv[1], "tail")) return tail(argv + 2);
    if (argc >= 3 && !strcmp(argv[1], "serve")) serve(argc - 2, argv + 2);
    const char *mode = argc >= 2 ? argv[1] : "", *file = NULL;
    int crc = !strcmp(mode, "crc") || !strcmp(mode, "append"), append = !strcmp(mode, "append");
    if (!crc && strcmp(mode, "receive")) die("usage: floor receive|crc|append --bytes N [--file F], floor serve FILE..., or floor tail with six arguments");
    uint64_t want = 1ull << 30, got = 0;
    for (int i = 2; i + 1 < argc; i += 2) {
        if (!strcmp(argv[i], "--bytes")) want = strtoull(argv[i + 1], NULL, 10);
        else if (!strcmp(argv[i], "--file")) file = argv[i + 1];
        else die("unknown option %s", argv[i]);
    }
    if (append && !file) die("--file is missing");
    crc32c_init();
    struct sockaddr_in at;
    int listener = listen_on(&at);
    size_t window = 256 << 10;
    unsigned char *buffer = map_buffer(window);
    pid_t sender = fork();
    if (sender == 0) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        int to = connect_to(&at, 0);
        for (size_t i = 0; i < window; i++) buffer[i] = (unsigned char)(i * 2654435761u >> 13);
        for (uint64_t sent = 0; to >= 0 && sent < want; sent += window)
            if (send_all(to, buffer, window) < 0) break;
        _exit(0);
    }
    int from = accept(listener, NULL, NULL);
    int out = append ? open(file, O_WRONLY | O_CREAT | O_TRUNC, 0644) : -1;
    if (from < 0 || (append && out < 0)) die("%s: %s", append ? file : "accept", strerror(errno));
    struct rusage before, after;
    getrusage(RUSAGE_SELF, &before);
    double began = now();
    uint32_t sum = 0;
    for (;;) {
        ssize_t n = recv(from, buffer, window, MSG_WAITALL);
        if (n <= 0) break;
        got += (uint64_t)n;
        if (crc) sum ^= crc32c(0, buffer, (size_t)n);
        if (append && write(out, buffer, (size_t)n) != n) die("write: %s", strerror(errno));
    }
    double took = now() - began;
    getrusage(RUSAGE_SELF, &after);
    double cpu = (double)(after.ru_utime.tv_sec - before.ru_utime.tv_sec + after.ru_stime.tv_sec - before.ru_stime.tv_sec) +
                 (double)(after.ru_utime.tv_usec - before.ru_utime.tv_usec + after.ru_stime.tv_usec - before.ru_stime.tv_usec) / 1e6;
    waitpid(sender, NULL, 0);
    if (append) unlink(file);
    printf("{\"bytes\": %llu, \"seconds\": %.3f, \"cpu_seconds\": %.3f, \"mib_per_second\": %.0f, \"mib_per_cpu_second\": %.0f, \"sum\": %u}\n",
           (unsigned long long)got, took, cpu, (double)got / took / 1048576, (double)got / cpu / 1048576, sum);
    return 0;
}
