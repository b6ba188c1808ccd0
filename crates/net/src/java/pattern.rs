//! Java's `Pattern` and `Matcher`, on an engine that runs in linear time and in the memory it was created with.

use std::sync::{Mutex, MutexGuard, PoisonError};

use regex_automata::nfa::thompson::pikevm::{Cache, PikeVM};
use regex_automata::nfa::thompson::{self, NFA};
use regex_automata::util::captures::Captures;
use regex_automata::{Anchored, Input, PatternID};

use super::syntax::{self, Caveats};

/// The memory limit in bytes for a compiled regular expression, and for the state of a search with it.
const MAX_BYTES: usize = 1 << 20;
/// The size limit for the text that a regular expression replacement produces.
const MAX_RESULT_BYTES: usize = 64 * 1024;
/// The regex engine holds each pattern twice: as written, for searches, and anchored at the end of the text, for whole
/// matches.
const ANYWHERE: PatternID = PatternID::ZERO;
const WHOLE: PatternID = PatternID::new_unchecked(1);

/// Why a pattern or a replacement cannot be used, or cannot be applied to a text.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PatternError {
    #[error("the pattern {pattern:?} is not supported: {reason}")]
    Unsupported { pattern: String, reason: String },
    #[error(
        "the replacement is not supported: group {0} is in a repeated part that can match nothing, as in (a*)*"
    )]
    UncertainGroup(usize),
    #[error(
        "the replacement {0:?} has a $ that is no reference to a group of the pattern; write \\$ for the sign"
    )]
    NoSuchGroup(String),
    #[error("the replacement {0:?} ends with a backslash")]
    TrailingBackslash(String),
    #[error("{0}")]
    UncertainText(&'static str),
    #[error("the name would be longer than 64 KiB")]
    ResultTooLong,
}

#[derive(Debug)]
pub(crate) struct Pattern {
    engine: PikeVM,
    /// The search state. The standard library's mutex keeps the public types that hold a pattern unwind-safe.
    cache: Mutex<Cache>,
    caveats: Caveats,
}

#[derive(Debug)]
enum Piece {
    Text(char),
    Group(usize),
}

/// A parsed replacement text, as Java's `Matcher.replaceAll` takes it.
#[derive(Debug)]
pub(crate) struct Replacement(Vec<Piece>);

impl Pattern {
    /// Compiles a pattern in Java's syntax. Input is untrusted.
    pub(crate) fn compile(java: &str) -> Result<Self, PatternError> {
        let refuse =
            |why: &str| PatternError::Unsupported { pattern: java.to_owned(), reason: why.to_owned() };
        let too_large = || refuse("it exceeds the size limit of 1 MiB when compiled");
        let (own, caveats) = syntax::translate(java).map_err(refuse)?;
        let config = thompson::Config::new().nfa_size_limit(Some(MAX_BYTES));
        let nfa = NFA::compiler().configure(config).build_many(&[&own, &format!("(?:{own})\\z")]);
        let nfa = nfa.map_err(|error| match std::error::Error::source(&error) {
            _ if error.size_limit().is_some() => too_large(),
            Some(cause) => refuse(cause.to_string().lines().last().unwrap_or_default()),
            None => refuse(&error.to_string()),
        })?;
        // A regex search keeps two sets of capture positions for each state of the pattern's automaton, which determines its
        // memory.
        if 2 * size_of::<usize>() * nfa.states().len() * nfa.group_info().slot_len() > MAX_BYTES {
            return Err(too_large());
        }
        let engine = PikeVM::new_from_nfa(nfa).map_err(|error| refuse(&error.to_string()))?;
        Ok(Pattern { cache: Mutex::new(engine.create_cache()), engine, caveats })
    }

    /// Locks the search state. Poisoning is ignored, because each search resets the state.
    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of capturing groups.
    pub(crate) fn groups(&self) -> usize {
        self.engine.get_nfa().group_info().group_len(ANYWHERE) - 1
    }

    /// The bytes to reserve in the memory budget for this pattern. They include an extra 50 % for spare capacity and the
    /// stack of a search.
    pub(crate) fn heap_bytes(&self) -> usize {
        (self.engine.get_nfa().memory_usage() + self.cache().memory_usage()) * 3 / 2 + 1024
    }

    /// Java's `Matcher.matches`. Fails for a text on which Java could give another result.
    pub(crate) fn matches(&self, text: &str) -> Result<bool, PatternError> {
        self.caveats.check(text).map_err(PatternError::UncertainText)?;
        let input = Input::new(text).anchored(Anchored::Pattern(WHOLE));
        Ok(self.engine.is_match(&mut self.cache(), input))
    }

    /// Java's `Matcher.replaceAll` if `is_all` is set, else `replaceFirst`. Fails for a text on which Java
    /// could give another result.
    pub(crate) fn replace(
        &self,
        text: &str,
        with: &Replacement,
        is_all: bool,
    ) -> Result<String, PatternError> {
        self.caveats.check(text).map_err(PatternError::UncertainText)?;
        let (mut cache, mut found) =
            (self.cache(), Captures::all(self.engine.get_nfa().group_info().clone()));
        let (mut result, mut copied, mut from) = (String::new(), 0, 0);
        while from <= text.len() {
            // The regex engine holds two forms of the pattern: as written, and anchored at the end of the text. If both
            // match, this search reports the form as written.
            self.engine.search(&mut cache, &Input::new(text).range(from..), &mut found);
            let Some(whole) = found.get_match() else { break };
            result += &text[copied..whole.start()];
            for piece in &with.0 {
                match piece {
                    Piece::Text(c) => result.push(*c),
                    Piece::Group(number) => result += found.get_group(*number).map_or("", |it| &text[it]),
                }
                if result.len() > MAX_RESULT_BYTES {
                    return Err(PatternError::ResultTooLong);
                }
            }
            // Unlike Rust, Java also finds an empty match right after another match.
            let skipped = text[whole.end()..].chars().next().map_or(1, char::len_utf8);
            (copied, from) = (whole.end(), whole.end() + if whole.is_empty() { skipped } else { 0 });
            if !is_all {
                break;
            }
        }
        Ok(result + &text[copied..])
    }

    /// Refuses a regex replacement whose result could differ from the result in Java.
    pub(crate) fn check_captures(&self, replacement: &Replacement) -> Result<(), PatternError> {
        replacement.0.iter().try_for_each(|piece| match piece {
            Piece::Group(number) if self.caveats.uncertain_groups.contains(number) => {
                Err(PatternError::UncertainGroup(*number))
            }
            _ => Ok(()),
        })
    }

    /// Parses a replacement in Java's syntax. Fails where Java would throw an exception when using it. Input
    /// is untrusted.
    pub(crate) fn replacement(&self, java: &str) -> Result<Replacement, PatternError> {
        let no_group = || PatternError::NoSuchGroup(java.to_owned());
        let (mut pieces, mut chars) = (Vec::new(), java.chars().peekable());
        while let Some(c) = chars.next() {
            pieces.push(match c {
                '\\' => {
                    Piece::Text(chars.next().ok_or_else(|| PatternError::TrailingBackslash(java.to_owned()))?)
                }
                '$' if chars.next_if_eq(&'{').is_some() => {
                    let name: String =
                        std::iter::from_fn(|| chars.next_if(char::is_ascii_alphanumeric)).collect();
                    let number = self.engine.get_nfa().group_info().to_index(ANYWHERE, &name);
                    Piece::Group(chars.next_if_eq(&'}').and(number).ok_or_else(no_group)?)
                }
                '$' => {
                    // Consume digits for as long as the number still names a group.
                    let mut number = None;
                    while let Some(digit) = chars.peek().and_then(|c| c.to_digit(10))
                        && let longer = 10 * number.unwrap_or(0) + digit as usize
                        && longer <= self.groups()
                    {
                        number = Some(longer);
                        chars.next();
                    }
                    Piece::Group(number.ok_or_else(no_group)?)
                }
                c => Piece::Text(c),
            });
        }
        Ok(Replacement(pieces))
    }
}
