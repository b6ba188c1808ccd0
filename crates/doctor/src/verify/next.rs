//! Says what to do about a check that has failed.

use crate::fixes::CAP_BYTES;
use crate::language::{Text, text};
use crate::model::{Facts, agent};

/// The next step for the check `id`. The check of the findings has that of its finding.
pub(super) fn step(id: &str, facts: &Facts<'_>) -> Option<Text> {
    let has_window = agent::window(facts).is_some();
    let attach = text!("run java -jar weir-agent.jar attach PID", "运行 java -jar weir-agent.jar attach PID");
    Some(match id {
        "direct-pool-below-70" | "direct-pool-below-80" | "direct-pool-below-90" | "uncounted-buffers" => {
            text!(
                "run weir doctor on a capture with a heap dump, which names what holds the buffers",
                "对含堆转储的采集结果运行 weir doctor，它会指出缓冲区的持有者"
            )
        }
        "direct-pool-growth" | "direct-buffer-count" => text!(
            "capture twice under the same load, and find what grows with weir doctor --compare",
            "在相同负载下采集两次，并用 weir doctor --compare 找出增长的部分"
        ),
        "no-reservation-failures" => text!(
            "if the failures precede the fix, pass its time with --since; otherwise run weir doctor on this evidence",
            "若故障早于修复，用 --since 给出修复的时间；否则对这些证据运行 weir doctor"
        ),
        "cached-buffer-setting" => text!(
            "{attach}, or restart with -Djdk.nio.maxCachedBufferSize={CAP_BYTES}",
            "{attach}，或以 -Djdk.nio.maxCachedBufferSize={CAP_BYTES} 重启"; attach
        ),
        "thread-buffer-size" => text!(
            "{attach}, which frees the caches of idle threads, and capture again",
            "{attach} 以释放空闲线程的缓存，然后重新采集"; attach
        ),
        "kept-fits-limit" if has_window => text!(
            "attach the agent again with a smaller window=SIZE, which weir plan --jvm --window SIZE checks, or raise \
             -XX:MaxDirectMemorySize",
            "用更小的 window=SIZE 再次 attach（可用 weir plan --jvm --window SIZE 检验），或提高 -XX:MaxDirectMemorySize"
        ),
        "kept-fits-limit" => text!(
            "{attach}, or lower the largest terms of weir plan --jvm",
            "{attach}，或降低 weir plan --jvm 中最大的项"; attach
        ),
        "explicit-gc-allowed" => text!(
            "replace it with -XX:+ExplicitGCInvokesConcurrent, and restart",
            "将其替换为 -XX:+ExplicitGCInvokesConcurrent 并重启"
        ),
        "threads-idle" => text!("raise that setting", "提高该配置"),
        "remote-reads" => {
            text!("raise that setting, or check the latency of the store", "提高该配置，或检查远程存储的延迟")
        }
        "replication" => text!(
            "list them with kafka-topics.sh --describe --under-replicated-partitions, and undo any change of the replica fetchers",
            "用 kafka-topics.sh --describe --under-replicated-partitions 列出这些分区，并撤销对副本拉取线程的改动"
        ),
        _ => return None,
    })
}

pub(super) fn with_step(says: &Text, step: &Text) -> Text {
    let says =
        Text { en: says.en.trim_end_matches('.').to_owned(), zh: says.zh.trim_end_matches('。').to_owned() };
    text!("{says}. Next: {step}", "{says}。下一步：{step}"; says, step)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::evidence::Evidence;
    use crate::verify::{CHECKS, HEALTH_CHECKS};

    #[test]
    fn a_sentence_before_a_step_has_one_period() {
        let joined = with_step(&text!("It is full.", "已满。"), &text!("wait", "等待"));
        assert_eq!((&*joined.en, &*joined.zh), ("It is full. Next: wait", "已满。下一步：等待"));
    }

    #[test]
    fn every_check_has_a_next_step() {
        let evidence = Evidence::default();
        for id in CHECKS.into_iter().chain(HEALTH_CHECKS) {
            assert!(step(id, &Facts::of(&evidence, &[])).is_some(), "{id}");
        }
    }
}
