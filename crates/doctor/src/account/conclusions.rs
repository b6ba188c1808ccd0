//! What a dump can prove. A truncated or redacted one proves less; each conclusion says why.

use crate::heap::Heap;
use crate::language::{Text, text};

use super::Account;

/// Whether the dump supports a conclusion.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holds {
    /// The heap dump proves the conclusion that is reported.
    Yes,
    /// The reported figure is a lower bound.
    AtLeast,
    /// The heap dump does not contain enough evidence for the conclusion.
    No,
}

impl Holds {
    /// The string by which the JSON report says whether a conclusion holds.
    pub fn name(self) -> &'static str {
        match self {
            Self::Yes => "yes",
            Self::AtLeast => "at_least",
            Self::No => "no",
        }
    }
}

/// A statement about the JVM's memory, and the degree to which the heap dump proves it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conclusion {
    /// The conclusion's identifier in JSON.
    pub id: &'static str,
    /// The statement that is concluded from the heap dump.
    pub what: Text,
    /// The extent to which the heap dump proves this conclusion.
    pub holds: Holds,
    /// The reason why the dump does or does not prove the statement.
    pub why: Text,
}

fn redacted() -> Text {
    text!("all numbers in the dump are redacted", "转储中的数字已全部脱敏")
}

pub(super) fn conclude(heap: &Heap, account: &Account) -> Vec<Conclusion> {
    let names = heap.condition.names_redacted.then(|| {
        (
            Holds::No,
            text!("the dump has no thread names; threads are grouped by class", "转储中没有线程名；按类分组"),
        )
    });
    let all = [
        ("pool", text!("direct pool usage and limit", "直接内存池占用多少，上限是多少"), Some(pool(heap))),
        (
            "sum",
            text!("every buffer in the pool is accounted for", "池中的每个缓冲区都已计入本清单"),
            Some(sum(heap, account)),
        ),
        (
            "threads",
            text!("which threads cache which buffers", "哪些线程保留哪些缓冲区"),
            Some(threads(heap, account)),
        ),
        ("names", text!("the role of each thread", "线程的用途"), names),
        ("in_flight", text!("which buffers are in flight", "哪些缓冲区正在传输中"), Some(in_flight(heap))),
        (
            "holders",
            text!("what holds the other buffers, and which are garbage", "其余缓冲区由谁持有，哪些是垃圾"),
            Some(holders(heap)),
        ),
    ];
    let conclusion =
        |(id, what, proof): (_, _, Option<_>)| proof.map(|(holds, why)| Conclusion { id, what, holds, why });
    all.into_iter().filter_map(conclusion).collect()
}

/// Says what is wrong with an incomplete dump.
fn damage(heap: &Heap) -> Text {
    let condition = &heap.condition;
    if let Some(missing) = condition.truncated {
        return text!(
            "the dump is truncated; at least {missing} bytes are missing",
            "转储被截断，至少缺少 {missing} 字节"
        );
    }
    if let Some(problem) = &condition.gzip_problem {
        return problem.clone();
    }
    if condition.overflow {
        return text!(
            "the number of relevant objects exceeds the analysis limit",
            "需要关注的对象超过了允许的数量"
        );
    }
    if condition.end_missing {
        return text!(
            "the end record is missing: the dump was interrupted",
            "缺少转储的结束记录：写入时被中断"
        );
    }
    text!("part of the dump cannot be read", "转储有一部分无法读取")
}

fn pool(heap: &Heap) -> (Holds, Text) {
    match (heap.statics.direct, heap.condition.numbers_redacted) {
        (_, true) => (Holds::No, redacted()),
        (Some(_), _) => {
            (Holds::Yes, text!("from the static fields of java.nio.Bits", "来自 java.nio.Bits 的静态字段"))
        }
        (None, _) => (
            Holds::No,
            text!("the dump lacks the fields of java.nio.Bits", "转储中没有 java.nio.Bits 的字段"),
        ),
    }
}

fn sum(heap: &Heap, account: &Account) -> (Holds, Text) {
    let complete = heap.condition.is_complete();
    match (account.direct.difference(), account.direct.is_exact()) {
        _ if heap.condition.numbers_redacted => (Holds::No, redacted()),
        (_, true) => (
            Holds::Yes,
            text!("the buffers add up exactly to the pool's counter", "缓冲区之和与池的计数逐字节一致"),
        ),
        (Some((bytes, _, count)), _) => {
            let cause = match complete {
                true => text!(
                    "the pool counts buffers that were allocated or freed during the dump and are missing from it",
                    "转储期间分配或释放的缓冲区计入池，但在转储中找不到"
                ),
                false => damage(heap),
            };
            let why = text!(
                "the difference is {bytes} bytes and {count} buffers: {cause}",
                "相差 {bytes} 字节、{count} 个缓冲区：{cause}"; cause
            );
            (Holds::AtLeast, why)
        }
        (None, _) if complete => {
            (Holds::Yes, text!("every object in the dump was read", "已读取转储中的每个对象"))
        }
        (None, _) => (Holds::AtLeast, damage(heap)),
    }
}

fn threads(heap: &Heap, account: &Account) -> (Holds, Text) {
    if heap.condition.numbers_redacted {
        (Holds::No, redacted())
    } else if heap.threads.is_empty() {
        (Holds::No, text!("the dump has no java.lang.Thread objects", "转储中没有 java.lang.Thread 对象"))
    } else if heap.condition.is_complete()
        || account.direct.is_exact() && account.sum(super::Class::Unknown).count == 0
    {
        (Holds::Yes, text!("from thread-local variables", "来自线程自身的变量"))
    } else {
        (Holds::AtLeast, damage(heap))
    }
}

fn in_flight(heap: &Heap) -> (Holds, Text) {
    if let Some(why) = &heap.condition.no_graph {
        return (Holds::No, why.clone());
    }
    let damage = damage(heap);
    match (heap.condition.thread_roots, heap.condition.is_complete()) {
        (0, true) => (Holds::No, text!("the dump has no stacks", "转储中没有线程栈")),
        (0, false) => {
            (Holds::No, text!("the dump has no stacks: {damage}", "转储中没有线程栈：{damage}"; damage))
        }
        (_, true) => (Holds::Yes, text!("from the thread stacks", "来自线程栈")),
        (_, false) => (Holds::AtLeast, damage),
    }
}

fn holders(heap: &Heap) -> (Holds, Text) {
    if let Some(why) = &heap.condition.no_graph {
        return (Holds::No, why.clone());
    }
    if heap.condition.proves_garbage() {
        return (Holds::Yes, text!("every reference in the dump was examined", "已检查转储中的每个引用"));
    }
    let damage = damage(heap);
    let why = match (heap.condition.thread_roots, heap.condition.is_complete()) {
        (_, false) => text!(
            "{damage}; a buffer without a known holder may still be in use",
            "{damage}；找不到持有者并不能证明什么"; damage
        ),
        (0, _) => text!(
            "the dump has no stacks, so buffers referenced only from a stack have no known holder",
            "转储中没有线程栈：仅由线程栈持有的缓冲区在此没有持有者"
        ),
        _ => text!(
            "the dump lacks virtual thread stacks (JDK 21 and earlier omit them), so buffers referenced only from those \
             have no known holder",
            "转储中缺少虚拟线程的栈（JDK 21 及更早版本如此）：仅由其持有的缓冲区在此没有持有者"
        ),
    };
    (Holds::AtLeast, why)
}
