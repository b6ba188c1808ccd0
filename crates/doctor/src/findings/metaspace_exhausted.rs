//! Metaspace is full. It has its own limit, independent of the heap and of direct memory.

use super::{Finding, Fix, Proof, Severity, heap_holders, known_cause, text};
use crate::catalog::Area;
use crate::evidence::MemoryKind;
use crate::fixes::explanation::Explanation;
use crate::model::Model;

pub(super) fn find(model: &Model<'_>) -> Option<Finding> {
    let facts = model.facts;
    let mut evidence = facts.cite(&facts.failures(MemoryKind::Metaspace).collect::<Vec<_>>());
    let says = text!("OutOfMemoryError in defineClass", "defineClass 中的 OutOfMemoryError");
    let dump = model.heap.filter(|_| heap_holders::is_of_metaspace(model));
    evidence.extend(dump.map(|dump| Proof { file: dump.path.clone(), line: 0, says }));
    evidence.first()?;
    let flag = facts.flag_text("MaxMetaspaceSize");
    evidence.extend(flag.iter().flat_map(|flag| flag.proofs.clone()));
    let cause = text!(
        "Class metadata is stored outside the heap, up to -XX:MaxMetaspaceSize. Kafka needs little; a plugin \
         or agent that keeps loading classes can fill it.",
        "类元数据在堆外，上限为 -XX:MaxMetaspaceSize。Kafka 本身用得很少：通常是插件或探针不断生成新类。"
    );
    let raise = Fix::new(
        text!("raise or remove -XX:MaxMetaspaceSize", "提高或去掉 -XX:MaxMetaspaceSize"),
        true,
    )
    .caution(text!(
        "with a class leak this only postpones the failure: jcmd PID VM.classloader_stats shows the source",
        "若是类泄漏只会推迟：用 jcmd PID VM.classloader_stats 查看来源"
    ));
    let framework = known_cause::by_trace(model, Area::Metaspace);
    let remedies = if framework.is_some() { Vec::new() } else { vec![raise] };
    let Explanation { cause, remedies, .. } = Explanation::new(cause, remedies).and(framework);
    let title = text!("Metaspace is exhausted", "类元数据内存（metaspace）耗尽");
    Some(Finding {
        id: "metaspace-exhausted",
        severity: Severity::Critical,
        title,
        cause,
        evidence,
        remedies,
    })
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    #[test]
    fn full_metaspace_is_told_from_a_full_heap() {
        let log = "java.lang.OutOfMemoryError: Compressed class space\n";
        let found = one("metaspace-exhausted", &[log, "-XX:MaxMetaspaceSize=67108864\n"]).unwrap();
        assert_eq!(found.evidence.len(), 2);
        assert!(one("heap-exhausted", &[log]).is_none());
        assert!(one("metaspace-exhausted", &["java.lang.OutOfMemoryError: Java heap space\n"]).is_none());
    }
}
