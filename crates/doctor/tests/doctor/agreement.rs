//! The report, `--verify` and `plan --jvm` never contradict each other. `WEIR_SEED` replays a run.

use std::collections::BTreeSet;

use weir_doctor::diagnosis::{Diagnosis, verify};
use weir_doctor::jvm_plan::{JvmInputs, jvm_plan, plan_text};
use weir_doctor::model::Facts;
use weir_doctor::terminal::Layout;
use weir_doctor::verify::{Options, Outcome, Verdict};

use super::bundle;

fn broker(random: &mut fastrand::Rng) -> String {
    let heap_mib = 256u64 << random.u8(..8);
    let mut text = format!("kafka 91 1 9 May01 ? 03:00:00 java -Xmx{heap_mib}m");
    for option in [
        format!(" -XX:MaxDirectMemorySize={}m", random.u64(64..16_000)),
        format!(" -Djdk.nio.maxCachedBufferSize={}", 1u64 << random.u8(16..28)),
    ] {
        text.extend(random.bool().then_some(option));
    }
    text += &format!(" kafka.Kafka server.properties\nnum.network.threads={}\n", random.u8(1..40));
    for line in [
        format!("socket.request.max.bytes={}\n", random.u64(2..200) << 20),
        format!("remote.log.reader.threads={}\n", random.u8(1..100)),
        format!("java_nio_direct_memoryused {}\n", random.u64(..heap_mib) << 20),
    ] {
        text.extend(random.bool().then_some(line));
    }
    text
}

#[test]
fn report_verification_and_plan_make_one_decision() {
    let mut random = weir_testkit::rng();
    let mut seen = BTreeSet::new();
    for _ in 0..1000 {
        let text = broker(&mut random);
        let bundle = bundle(text.as_bytes());
        let facts = Facts::of(bundle.evidence(), &[]);
        let plan = jvm_plan(&JvmInputs {
            properties: &facts.settings().unwrap().value,
            heap_bytes: facts.max_heap.as_ref().unwrap().value,
            direct_bytes: Some(facts.limit.as_ref().unwrap().value.0),
            peers: 0,
            max_cached_buffer_bytes: facts.max_cached_buffer(),
        });
        let fits = plan_text(&plan, None, &[], &[], 0, true, Layout::default()).contains("It fits");
        let verification = verify(&bundle, &[], &Options::default());
        let check = verification.checks.iter().find(|check| check.id == "kept-fits-limit").unwrap();
        assert_eq!(check.outcome, if fits { Outcome::Passes } else { Outcome::Fails }, "{text}");
        let diagnosis = Diagnosis::of(&bundle, &[]);
        assert_eq!(diagnosis.findings.iter().any(|found| found.id.starts_with("plan-")), !fits, "{text}");
        let is_well = diagnosis.headline.what.en.contains("No problem found");
        assert_eq!(is_well, verification.verdict() != Verdict::Fails, "{text}");
        seen.insert((fits, is_well));
    }
    assert!(seen.len() <= 3, "{seen:?}");
    weir_testkit::assert_on_fixed_seeds!(seen.len() == 3, "{seen:?}");
}
