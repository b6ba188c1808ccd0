//! Keeps the guide true: its code is compiled, and its option tables are compared with the configurations.
#![doc = include_str!("../../docs/reference/client.md")]

use std::fmt::Debug;

use regex::Regex;

use crate::{ClientConfig, ConsumerConfig, ProducerConfig, Result};

const GUIDE: &str = include_str!("../../docs/reference/client.md");

#[test]
fn the_first_program_is_the_quickstart_example() {
    let (_title, program) = include_str!("../examples/quickstart.rs").split_once('\n').unwrap();
    assert!(GUIDE.contains(&format!("```rust,no_run\n{program}```")));
}

#[test]
fn the_tables_list_every_option_with_its_method_and_default() {
    check_table("Common", include_str!("config/mod.rs"), ClientConfig::set);
    check_table("Consumer", include_str!("consumer/config.rs"), ConsumerConfig::set);
    check_table("Producer", include_str!("producer/config.rs"), ProducerConfig::set);
}

fn check_table<C: Default + Debug>(
    section: &str,
    source: &str,
    set: impl for<'a> Fn(&'a mut C, &str, &str) -> Result<&'a mut C>,
) {
    let table = GUIDE.split(&format!("### {section} options")).nth(1).unwrap().split("\n#").next().unwrap();
    let mut listed = Vec::new();
    for row in Regex::new(r"(?m)^\| `(\S+)` \| `(\w+)` \| (?:unset|`(\S+)`) \|").unwrap().captures_iter(table)
    {
        let mut config = C::default();
        set(&mut config, &row[1], row.get(3).map_or("", |default| default.as_str())).unwrap();
        assert_eq!(format!("{config:?}"), format!("{:?}", C::default()), "the default of {}", &row[1]);
        listed.push(format!("{} {}", &row[1], &row[2]));
    }
    let declaration = Regex::new(r#"(?m)^ +"([a-z0-9.]+)" (\w+): "#).unwrap();
    let declared: Vec<_> =
        declaration.captures_iter(source).map(|row| format!("{} {}", &row[1], &row[2])).collect();
    assert!(!declared.is_empty());
    assert_eq!(listed, declared, "the {section} options of docs/reference/client.md");
}
