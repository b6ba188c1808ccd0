//! Lets each administrative command take its action as a word (`weir topic create orders`) or, like Kafka's tools, as a flag
//! (`weir user --list`). A command declares one of these forms, and this module translates the other. Further words name
//! topics or groups.

use std::ffi::OsString;

use clap::Command;

/// The id of the group of flags, or of the positional argument, that selects a command's action.
const ACTION: &str = "action";

/// Translates `arguments`, which begin with the program's name, to the form that their command declares. Returns `None` if
/// they have no action in the other form.
pub(crate) fn translate(mut program: Command, mut arguments: Vec<OsString>) -> Option<Vec<OsString>> {
    program.build();
    let command = program.find_subcommand(arguments.get(1)?)?;
    let mut rest = arguments.split_off(2);
    flag_from_word(command, &mut rest).or_else(|| word_from_flag(command, &mut rest))?;
    arguments.extend(rest);
    Some(arguments)
}

/// The positions of the arguments that are neither an option nor its value. `commands` declare the options.
fn words(commands: &[&Command], arguments: &[OsString]) -> Vec<usize> {
    let is_word = |&index: &usize| {
        let is_value =
            index > 0 && commands.iter().any(|command| takes_value(command, &arguments[index - 1]));
        !is_value && !arguments[index].as_encoded_bytes().starts_with(b"-")
    };
    (0..arguments.len()).filter(is_word).collect()
}

/// The names of a command's actions, if it declares them as flags.
pub(crate) fn action_flags(command: &Command) -> impl Iterator<Item = &str> {
    let ids =
        command.get_groups().filter(|group| group.get_id() == ACTION).flat_map(clap::ArgGroup::get_args);
    ids.filter_map(|id| command.get_arguments().find(|flag| flag.get_id() == id)?.get_long())
}

fn flag_from_word(command: &Command, arguments: &mut Vec<OsString>) -> Option<()> {
    let is_action = |name: &str| action_flags(command).any(|action| action == name);
    let words = words(&[command], arguments);
    let (&first, mut names) = words.split_first()?;
    // The first word is an action if it can be one, because `weir topic list --delete` must not delete the topic "list".
    if let Some(action) = arguments[first].to_str().filter(|word| is_action(word)) {
        arguments[first] = format!("--{action}").into();
    } else if arguments[..first].iter().filter_map(|it| it.to_str()?.strip_prefix("--")).any(is_action) {
        names = &words;
    } else {
        return None;
    }
    // `weir acl` takes no names: a second principal or operation without its flag would grant access to a topic.
    let option = match command.get_name() {
        "topic" | "config" => "--topic=",
        "group" => "--group=",
        _ => return Some(()),
    };
    for &index in names {
        // No topic's name has an equals sign.
        let is_setting =
            command.get_name() == "config" && arguments[index].as_encoded_bytes().contains(&b'=');
        let name = std::mem::replace(
            &mut arguments[index],
            if is_setting { "--setting-as-word=" } else { option }.into(),
        );
        arguments[index].push(name);
    }
    if option == "--group=" && !names.is_empty() {
        arguments.insert(0, "--named-by-word".into());
    }
    Some(())
}

fn word_from_flag(command: &Command, arguments: &mut [OsString]) -> Option<()> {
    let positional = command.get_positionals().find(|it| it.get_id() == ACTION);
    let values = positional.map(clap::Arg::get_possible_values).unwrap_or_default();
    let is_action = |word: &str| {
        let is_subcommand = command.is_subcommand_required_set() && command.find_subcommand(word).is_some();
        word != "help" && (is_subcommand || values.iter().any(|it| it.get_name() == word))
    };
    // An action that is a word comes first, because `weir user list --delete` must not delete the user "list".
    let commands: Vec<_> = command.get_subcommands().chain([command]).collect();
    let as_word = words(&commands, arguments)
        .into_iter()
        .find(|index| arguments[*index].to_str().is_some_and(is_action));
    let index = match as_word {
        Some(0) => return None,
        Some(index) => index,
        None => {
            let (index, word) = arguments.iter().enumerate().find_map(|(index, argument)| {
                let word = argument.to_str()?.strip_prefix("--")?;
                is_action(word).then(|| (index, word.into()))
            })?;
            arguments[index] = word;
            index
        }
    };
    arguments[..=index].rotate_right(1);
    Some(())
}

/// Whether `argument` is an option whose value is the next argument.
fn takes_value(command: &Command, argument: &OsString) -> bool {
    command.get_opts().any(|option| {
        let mut longs = option.get_long().into_iter().chain(option.get_all_aliases().unwrap_or_default());
        longs.any(|long| *argument == *format!("--{long}"))
            || option.get_short().is_some_and(|short| *argument == *format!("-{short}"))
    })
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::Arguments;

    fn split(line: &str) -> Vec<OsString> {
        format!("weir {line}").split(' ').map(OsString::from).collect()
    }

    #[test]
    fn every_command_takes_both_forms() {
        for (typed, declared) in [
            ("topic create orders -b a:1", "topic --create --topic=orders -b a:1"),
            ("topic -b list create --topic delete", "topic -b list --create --topic delete"),
            ("topic describe -b a:1 delete", "topic --describe -b a:1 --topic=delete"),
            ("group delete a b -b a:1", "group --named-by-word --delete --group=a --group=b -b a:1"),
            (
                "group delete-offsets g -t t -b a:1",
                "group --named-by-word --delete-offsets --group=g -t t -b a:1",
            ),
            ("config describe -t t -b a:1", "config --describe -t t -b a:1"),
            ("topic delete a b", "topic --delete --topic=a --topic=b"),
            ("topic --describe a b", "topic --describe --topic=a --topic=b"),
            ("config describe a", "config --describe --topic=a"),
            ("reassign -b list cancel --all", "reassign cancel -b list --all"),
            ("reassign -b a:1 --generate --broker-list 1,2", "reassign generate -b a:1 --broker-list 1,2"),
            ("acl list -b a:1", "acl --list -b a:1"),
            ("quota describe -b a:1", "quota --describe -b a:1"),
            ("features describe -b a:1", "features --describe -b a:1"),
            ("user -b a:1 --create alice", "user create -b a:1 alice"),
            ("cluster -b a:1 --wait-healthy", "cluster wait-healthy -b a:1"),
        ] {
            assert_eq!(translate(Arguments::command(), split(typed)), Some(split(declared)));
            Arguments::try_parse_from(split(declared)).unwrap();
        }
    }

    #[test]
    fn the_commands_are_declared_consistently() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn other_mistakes_keep_their_own_error() {
        for typed in [
            "topic",
            "topic orders delete",
            "topic if-exists",
            "topic lst --delete",
            "topic -t delete",
            "user --help",
            "user list --delete",
            "x list",
        ] {
            assert_eq!(translate(Arguments::command(), split(typed)), None, "{typed}");
        }
    }
}
