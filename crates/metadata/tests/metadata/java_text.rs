//! Properties files and values are read as the JDK and Kafka's `ConfigDef` read them (`WEIR_KAFKA_LIBS`).

use std::io::Write;
use std::process::{Command, Stdio};

use weir_metadata::properties::{BrokerConfig, PropertySet, PropertyType, Range, Value, keys};

fn value_of(file: &[u8]) -> String {
    PropertySet::parse(file).unwrap().get("a").unwrap().value.clone()
}

#[test]
fn every_byte_of_a_file_is_one_character() {
    for byte in 0x80..=0xff {
        for start in [&b"a="[..], b"\xef\xbb\xbfa=", b"a=\\", b"a=\\\n  "] {
            assert_eq!(
                value_of(&[start, &[byte]].concat()),
                char::from(byte).to_string(),
                "{start:?} {byte:x}"
            );
        }
    }
}

#[test]
fn comments_surrogate_pairs_and_a_last_backslash_are_no_errors() {
    assert_eq!(value_of(b"# C:\\users\\\na=1"), "1");
    assert_eq!(value_of(b"a=\\uD83D\\uDE00"), "\u{1f600}");
    assert_eq!(value_of(b"a=1\\"), "1");
}

#[test]
fn a_secret_is_trimmed_and_a_letter_keeps_its_last_byte() {
    let file = "delegation.token.secret.key=key \\n\nbroker.rack=voilà \nlog.dirs=/Å , /b,/b\n";
    let config = BrokerConfig::from_properties(&PropertySet::parse(file.as_bytes()).unwrap()).unwrap().config;
    assert_eq!(config.get(keys::DELEGATION_TOKEN_SECRET_KEY).unwrap(), "key");
    assert_eq!(config.get(keys::BROKER_RACK).unwrap(), "voil\u{c3}\u{a0}");
    assert_eq!(config.log_dirs(), ["/\u{c3}\u{85}", "/b"]);
}

fn hex(bytes: impl AsRef<[u8]>) -> String {
    bytes.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn file_probe(bytes: &[u8]) -> (String, String) {
    let read = PropertySet::parse(bytes).map(|set| {
        let mut pairs =
            Vec::from_iter(set.iter().map(|(name, it)| format!("{}={}", hex(name), hex(&it.value))));
        pairs.sort();
        pairs.join(",")
    });
    (format!("FILE {}", hex(bytes)), read.unwrap_or_else(|_| "refused".to_owned()))
}

fn value_probe(kind: PropertyType, text: &str) -> (String, String) {
    let read = match Value::parse("p", kind, &Range::Any, text) {
        Ok(Value::List(elements)) => Vec::from_iter(elements.iter().map(hex)).join(","),
        Ok(Value::Double(number)) => number.to_bits().cast_signed().to_string(),
        Ok(value) => hex(value.to_string()),
        Err(_) => "refused".to_owned(),
    };
    (format!("{} {}", kind.name(), hex(text)), read)
}

#[test]
#[ignore = "needs a JVM"]
fn random_files_and_values_are_read_as_java_reads_them() {
    use PropertyType::{Boolean, Double, Int, List, Long, Password, Short};
    const OF_FILES: &[u8] =
        b"a|b|=|:| |\t|\x0c|\x0b|\n|\n|\r|\r\n|\\\n|\\\r\n|\\\\|\\ |\\=|\\t|\\\xa0|#|!|\x80|\x85|\x9f|\xa0|\\u00e9|\\ud83d\\ude00|\\ux";
    const OF_NUMBERS: &str =
        "0|1|7|32768|2147483648|9223372036854775807|-|+|.|e|E|d|F|L|_|１|٣|Infinity|inf| |\n|\0|\u{a0}";
    const OF_TEXTS: &str = "a|b|,|,|true|FALSE| |\t|\n|\x0b|\x01|\x1f|\u{85}|\u{a0}|\u{3000}|\u{feff}";
    let mut rng = weir_testkit::rng();
    let mut random = |pieces: &[u8], most: usize| {
        let pieces = Vec::from_iter(pieces.split(|byte| *byte == b'|'));
        Vec::from_iter((0..rng.usize(..=most)).map(|_| pieces[rng.usize(..pieces.len())])).concat()
    };
    let mut probes = Vec::new();
    for _ in 0..5000 {
        // Java reads a last line that is only a backslash as a property without a name.
        probes.push(file_probe(&[&random(OF_FILES, 16)[..], b"z"].concat()));
        let [number, text] =
            [OF_NUMBERS, OF_TEXTS].map(|it| String::from_utf8(random(it.as_bytes(), 5)).unwrap());
        probes.extend([Short, Int, Long, Double].map(|kind| value_probe(kind, &number)));
        probes.extend([Boolean, PropertyType::String, Password, List].map(|kind| value_probe(kind, &text)));
    }
    probes.extend(('\0'..='\u{ffff}').filter(|c| c.is_numeric()).map(|c| value_probe(Int, &c.to_string())));

    let libs = weir_testkit::required_variable("WEIR_KAFKA_LIBS");
    let program = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/java_text/Reader.java");
    let mut java = Command::new("java")
        .args(["-Xmx256m", "-XX:TieredStopAtLevel=1", "-cp", &format!("{libs}/*"), program])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("java starts");
    let questions = Vec::from_iter(probes.iter().map(|(question, _)| question.as_str())).join("\n");
    java.stdin.take().unwrap().write_all(questions.as_bytes()).unwrap();
    let responses = String::from_utf8(java.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!(responses.lines().count(), probes.len());
    let different = probes.iter().zip(responses.lines()).filter(|((_, ours), javas)| ours != javas);
    assert_eq!(Vec::from_iter(different.take(10)), [], "((input, weir's), Java's)");
}
