//! Each kind of failure as other people report it: other figures, versions, platforms and log formats.

use weir_doctor::diagnosis::Diagnosis;

use super::bundle;

/// Runs the cases of a text file. Each has a line `=== name`, the input, and a line `--> expected | !unexpected` with
/// phrases that the headline and its fix must or must not contain.
#[test]
fn the_headline_names_the_cause_however_it_is_reported() {
    let mut wrong = Vec::new();
    for case in include_str!("variants.txt").split("=== ").skip(1) {
        let (name, rest) = case.split_once('\n').unwrap();
        let (input, expected) = rest.split_once("--> ").unwrap();
        for input in [input.to_owned(), input.replace('\n', "\r\n")] {
            let headline = Diagnosis::of(&bundle(input.as_bytes()), &[]).headline;
            let why = headline.why.map_or(String::new(), |why| why.en);
            let fix = headline.cure.map_or(String::new(), |fix| fix.action.en);
            let text = format!("{} why {why} fix {fix}", headline.what);
            let parts = expected.trim().split(" | ");
            let missed =
                parts.filter(|part| text.contains(part.trim_start_matches('!')) == part.starts_with('!'));
            wrong.extend(missed.map(|part| format!("{name}: {part}\n{text}")));
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
}
