//! Reports a `jdk.nio.maxCachedBufferSize` setting that has no effect, because its value is not a plain number or its name
//! is misspelt.

use super::{Facts, Finding, Fix, Proof, Severity, text};
use crate::evidence::excerpt;
use crate::fixes::{CACHE_CAP as NAME, cost_of_capping};

pub(super) fn find(facts: &Facts<'_>) -> Vec<Finding> {
    traps(facts).into_iter().map(|(name, value, proof)| finding(&name, &value, proof)).collect()
}

fn finding(name: &str, value: &str, proof: Proof) -> Finding {
    let (name, shown, meant) = (excerpt(name), excerpt(value), intended_bytes(value));
    let (title, cause) = match name == NAME {
        true => (
            text!(
                "-D{NAME}={shown} has no effect: the value must be plain digits",
                "-D{NAME}={shown} 无效：不是纯数字"
            ),
            text!(
                "The JDK silently ignores a value that has a unit or suffix, is hexadecimal or is negative. Every thread then \
                 caches its largest buffer.",
                "JDK 只接受十进制数字；带单位、后缀、十六进制或负数都会被静默忽略，每个线程仍保留其最大的缓冲区。"
            ),
        ),
        false => (
            text!(
                "-D{name} has no effect: the property is called {NAME}",
                "-D{name} 无效：该属性名为 {NAME}"
            ),
            text!(
                "System property names are case-sensitive, and unknown names are silently ignored.",
                "系统属性名区分大小写，未知的名称会被静默忽略。"
            ),
        ),
    };
    let fix = Fix::new(text!("use -D{NAME}={meant}", "写成 -D{NAME}={meant}"), true).sets(NAME, meant);
    let (evidence, remedies) = (vec![proof], vec![fix.caution(cost_of_capping())]);
    Finding {
        id: "cached-buffer-setting-ignored",
        severity: Severity::Warning,
        title,
        cause,
        evidence,
        remedies,
    }
}

/// Finds ineffective attempts to set `jdk.nio.maxCachedBufferSize`: a value that is not a plain number or, if the property
/// is not set, similar names.
pub(crate) fn traps(facts: &Facts<'_>) -> Vec<(String, String, Proof)> {
    let mut candidates = facts.system_properties(|name| name == NAME || is_misspelt(name));
    let has_right = candidates.iter().any(|(name, _, _)| name == NAME);
    // The JDK accepts a value that `Long.parseLong` parses and that is not negative.
    let is_in_force = |value: &str| value.parse::<i64>().is_ok_and(|number| number >= 0);
    candidates.retain(|(name, value, _)| if has_right { name == NAME && !is_in_force(value) } else { true });
    candidates
}

/// Whether a property name is a misspelling of [`NAME`]: it has the same words, or only a few wrong letters.
fn is_misspelt(name: &str) -> bool {
    if name == NAME || name.len() > 64 {
        return false;
    }
    let plain = |text: &str| text.to_ascii_lowercase().replace(['.', '-', '_'], "");
    let (name, wanted) = (plain(name), plain(NAME));
    name.ends_with("maxcachedbuffersize")
        || name.contains("maxcachedbuffer")
        || strsim::levenshtein(&name, &wanted) <= 4
}

/// Guesses the size in bytes that a malformed `jdk.nio.maxCachedBufferSize` value was meant to be, as a number that the JDK
/// accepts.
fn intended_bytes(value: &str) -> u64 {
    let size = crate::evidence::jvm_size(
        value.replace([',', '_', '"'], "").trim_end_matches(['L', 'l', 'b', 'B', 'i']),
    );
    size.filter(|bytes| i64::try_from(*bytes).is_ok()).unwrap_or(super::CAP_BYTES)
}

#[cfg(test)]
mod tests {
    use crate::findings::tests::one;

    fn found(argument: &str) -> Option<String> {
        let text = format!("VM Arguments:\njvm_args: -Xmx1g {argument} -server\n");
        one("cached-buffer-setting-ignored", &[&text])
            .map(|found| format!("{} | {}", found.title.en, found.remedies[0].action.en))
    }

    #[test]
    fn values_that_the_jdk_ignores_are_named() {
        for (value, meant) in [
            ("1m", "1048576"),
            ("1048576L", "1048576"),
            ("0x100000", "1048576"),
            ("-1", "1048576"),
            ("", "1048576"),
            ("256k", "262144"),
        ] {
            let text = found(&format!("-Djdk.nio.maxCachedBufferSize={value}")).unwrap();
            assert!(text.contains("plain digits") && text.ends_with(meant), "{text}");
        }
    }

    #[test]
    fn the_corrected_flag_comes_with_its_cost() {
        let text = "VM Arguments:\njvm_args: -Djdk.nio.maxCachedBufferSize=1m\n";
        let fix = one("cached-buffer-setting-ignored", &[text]).unwrap().remedies.remove(0);
        assert!(fix.caution.unwrap().en.contains("can stall large requests"));
    }

    #[test]
    fn names_that_the_jdk_does_not_know_are_named() {
        for name in [
            "jdk.nio.maxCachedBuffersize",
            "jdk.nio.MaxCachedBufferSize",
            "sun.nio.maxCachedBufferSize",
            "jdk.nio.maxCacheBufferSize",
            "jdk.nio.max.cached.buffer.size",
        ] {
            let text = found(&format!("-D{name}=1048576")).unwrap();
            assert!(text.contains("is called jdk.nio.maxCachedBufferSize"), "{text}");
        }
    }

    #[test]
    fn right_settings_and_other_properties_are_left_alone() {
        for argument in [
            "-Djdk.nio.maxCachedBufferSize=1048576",
            "-Djdk.nio.maxCachedBufferSize=0",
            "-Djava.io.tmpdir=/tmp",
            "-Dkafka.logs.dir=/x",
        ] {
            assert_eq!(found(argument), None, "{argument}");
        }
        assert!(
            one("cached-buffer-setting-ignored", &["java.version=17\njdk.nio.maxCachedBufferSize=262144\n"])
                .is_none()
        );
    }
}
