//! Tells settings that a report proposes from settings in force, by its English or Chinese headings and sentences.

use crate::pattern::{groups, pattern};

/// A line counts as a title only if it has at most this many words.
const MAX_TITLE_WORDS: usize = 6;

/// Classifies a sentence or title of a user's report. Returns `Some(true)` if it proposes a change, `Some(false)` if it
/// describes the existing state, and `None` if it does neither.
pub(super) fn intent(text: &str) -> Option<bool> {
    let text = text.trim().to_lowercase();
    let earlier = pattern!(
        r"^before\b|\bbefore (?:the )?(?:fix|change|tuning)|\bas (?:recommended|suggested)|\balready\b|(?:修复|调整|优化|修改|变更|整改)前"
    );
    let proposal = pattern!(
        r"\b(?:propos|recommend|suggest|advis|advice|workaround|mitigat|remediat|consider(?:ing)?\b|planned|next steps?\b|action items?\b)",
        r"|\b(?:plan|planning|going|want|intend|like|need|fix is|solution is) to (?:set|add|change|lower|raise|reduce|increase|use|try|apply|roll|switch|cap)\b",
        r"|(?:\b(?:should|could|would|will|can|might|please)|'ll) (?:we |i |you |also )?(?:be|set|add|change|lower|raise|reduce|increase|use|try|apply|roll|help|cap)\b",
        r"|^(?:set|add|try|lower|raise|reduce|increase|decrease|change|maybe|should|would|what if)\s|\bafter (?:the )?(?:fix|change|tuning)|--alter\b",
        r"|^[\d. ]*(?:the |possible |our )?(?:fix(?:es)?|solutions?|resolution|todo|plan|after|new(?: values?| settings| config\w*)?|target)\s*(?::|$)",
        r"|\bthinking (?:about|of)\b|\b(?:how|what) about\b|(?:not|n't) (?:yet |been )*(?:applied|deployed|rolled out)|尝试|试试|可以[加设把将调]|准备[加设把将调]|尚未|待上线",
        r"|建议|推荐|计划|打算|拟[将调改]|方案|措施|修复|整改|治理|止血|解决办法|解决方法|下一步|考虑|目标值|改为|改成|调整为|降到|降至|(?:调整|优化|修改|变更)后",
    );
    let current = pattern!(
        r"\b(?:current(?:ly)?|existing|actual|in force|in effect|today)\b|当前|目前|现有|现网|现状|实际|故障时|原值|原配置"
    );
    if earlier.is_match(&text) {
        Some(false)
    } else if proposal.is_match(&text) {
        Some(true)
    } else {
        current.is_match(&text).then_some(false)
    }
}

/// Whether a line, a title or a table's column speaks of the time before or after a change.
pub(super) fn names_change(text: &str) -> bool {
    pattern!(
        r"(?i)\b(?:before|after) (?:the )?(?:fix|change|tuning)\b|(?:^|= )[#*\s]*(?-i:Before|After)[:*\s]*$",
        r"|(?:修复|调整|优化|修改|变更|整改)[前后]"
    )
    .is_match(text)
}

/// Whether a clause says that something is absent or did not happen.
pub(super) fn is_negated(clause: &str) -> bool {
    pattern!(r"(?i)(?:^|[\s(])(?:no|not|never|without|neither|nor|unset|removed|rather than|instead of)(?:[\s)]|\.?$)|n't\s|未|没有|不是|并非|而非|排除").is_match(clause)
}

/// The sentences of a line.
pub(super) fn sentences(text: &str) -> impl Iterator<Item = &str> {
    pattern!(r"[.!?]\s+|[;。]").split(text).filter(|sentence| !sentence.trim().is_empty())
}

/// The number of a top-level title: `5.` or `五、`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Numbering {
    Arabic(u32),
    Chinese,
}

/// Tracks the current position in a user's report, to decide whether the settings there are only proposed.
#[derive(Debug, Default)]
pub(super) struct Outline {
    /// The level of the enclosing heading, if that heading introduces proposed changes.
    proposing_level: Option<usize>,
    /// Whether the sentence before the next quoted settings proposes them (true) or describes them as the current state
    /// (false).
    introduction: Option<bool>,
    /// Whether the excerpt was introduced by a title such as "Proposed fix", which stays in effect across the sentences
    /// below it.
    is_titled: bool,
    /// The section number of the title that will end the section of proposed changes that is being read in a plain-text
    /// report.
    proposing_until: Option<Numbering>,
    /// Whether the last sentence introduced a proposal, so that a following "and also:" does too.
    follows_proposal: bool,
    /// The index of the table column that has the settings' values, and whether those are proposed or current.
    column: Option<(usize, Option<bool>)>,
    /// Whether the line being parsed is a command's output. Settings in such a line are in force, and never count as merely
    /// proposed.
    is_output: bool,
    /// The last sentence introduced an example or a quotation.
    is_example: bool,
}

impl Outline {
    /// Whether settings at the current position in the text are only proposed, and not in effect.
    pub(super) fn is_proposing(&self) -> bool {
        let intent = self.column.and_then(|(_, intent)| intent).or(self.introduction);
        !self.is_output && intent.unwrap_or(self.proposing_level.is_some() || self.proposing_until.is_some())
    }

    pub(super) fn is_output(&self) -> bool {
        self.is_output
    }

    pub(super) fn is_example(&self) -> bool {
        self.is_example && !self.is_output
    }

    /// Tracks whether a line is part of a command's output; call it for every line. Output starts at a read-only command, or
    /// at a key that only a program writes, and continues while the lines are keys, options and single words.
    pub(super) fn follow_output(&mut self, text: &str) {
        let starts = pattern!(
            r"^(?:(?:Containers|Last State|Restart Count|Container ID|Limits|VM Flags|containerStatuses|resourceVersion|creationTimestamp|HostConfig|\d+):$",
            r"|(?:State|Restart Count|Container ID|resourceVersion|creationTimestamp): +\S+$)",
        );
        let reads = pattern!(
            r"^(?:sudo )?(?:(?:kubectl|oc) (?:-\S+ \S+ )*(?:get|describe)|docker inspect|systemctl (?:show|cat)|jcmd|jinfo|ps|env|printenv|grep|cat)\b[^<>]*$"
        );
        self.is_output = starts.is_match(text)
            || (self.is_output
                && pattern!(r#"^(?:- )?(?:"|-\S|[\w./-]+(?: [A-Z]\w+)?(?::(?:\s|$)|=)|[!-~]+$)"#)
                    .is_match(text)
                && intent(text) != Some(true))
            || super::normalize::command(text).is_some_and(|command| reads.is_match(command));
    }

    /// Checks whether a line is a numbered section title, and tracks where a section of proposed settings begins and ends. A
    /// section includes its subsections, such as `5.1`.
    pub(super) fn numbered(&mut self, text: &str) {
        let titles = pattern!(r"^(?:(\d{1,2})(?:[.)] |、)|[一二三四五六七八九十]+、)([^=\d]+)$");
        let Some([number, title]) = groups(titles, text).filter(|_| is_title(text)) else { return };
        let numbering = |offset: u32| {
            number.parse().map_or(Numbering::Chinese, |number: u32| Numbering::Arabic(number + offset))
        };
        if self.proposing_until == Some(numbering(0)) {
            (self.proposing_until, self.introduction) = (None, None);
        }
        // Only a title of at most two words starts a proposal section. "2. Set the flag" is a step, not a section.
        if intent(title) == Some(true) && title.split_whitespace().count() <= 2 {
            self.proposing_until.get_or_insert(numbering(1));
        }
    }

    /// Starts a new section at a Markdown heading below the top level, and notes whether its title introduces proposals.
    pub(super) fn heading(&mut self, level: usize, title: &str) {
        (self.introduction, self.is_titled) = (intent(title), false);
        self.proposing_until = None;
        self.proposing_level = self.proposing_level.filter(|outer| *outer < level);
        if self.introduction == Some(true) {
            self.proposing_level.get_or_insert(level);
        }
    }

    /// Handles a comment or a top-level heading. Only short titles can mark a proposal, because Kafka's sample files
    /// recommend things in long comments.
    pub(super) fn comment(&mut self, text: &str) {
        if is_title(text) {
            self.is_titled = is_proposal_title(text);
            self.introduction = intent(text).or(self.introduction.filter(|_| !names_state(text)));
        }
    }

    /// Processes a line of prose in a user's report. Its last sentence may introduce the settings that follow.
    pub(super) fn prose(&mut self, text: &str, has_values: bool) {
        let last = sentences(text).last().unwrap_or_default();
        self.is_example = pattern!(
            r"(?i)\b(?:example|e\.g|such as|doc(?:s|umentation)|blog|article)\b|例如|比如|示例|文档"
        )
        .is_match(text);
        let has_values = has_values && pattern!(r"\d|=|-X").is_match(last);
        let points_ahead = pattern!(r":$|\b(?:following|below|these)\b|如下|以下").is_match(last);
        let asks_for_help =
            pattern!(r"(?i)\?|\b(?:any|anyone|please|appreciated?|welcome)\b|请|求|什么").is_match(text);
        let states_proposal = pattern!(
            r"(?i)\b(?:suggest|recommend|propose)(?:s|e?d)? \w|\bplan(?:ning)? to\b|建议[^。]|计划[^。]"
        )
        .is_match(last);
        let introduces = points_ahead
            || (states_proposal && !has_values && !asks_for_help)
            || (!has_values && is_title(text) && !text.ends_with(['?', '.', '。', '!']));
        let adds = pattern!(r"(?i)^(?:(?:and|also|then|plus|or)\b|同时|另外|以及|并|再|或)").is_match(text)
            && !pattern!(r"\b(?:our|my|here)\b").is_match(text);
        let continued = (self.follows_proposal && adds).then_some(true);
        let inherited = self.introduction.filter(|_| self.is_titled && !names_state(last));
        self.is_titled = inherited.is_some() || (introduces && is_proposal_title(text));
        self.introduction = intent(last).filter(|_| introduces).or(inherited).or(continued);
        self.follows_proposal = self.introduction == Some(true);
    }

    /// Ends the current excerpt of a user's report, so that the sentence that introduced it no longer applies.
    pub(super) fn end_excerpt(&mut self) {
        self.introduction = None;
    }

    /// Converts a table row to `name = value`, taking the value from the column of current values. A line that is not a row
    /// ends the table.
    pub(super) fn table_row(&mut self, text: &str) -> Option<String> {
        let Some(row) = text.strip_prefix('|').filter(|row| row.contains('|')) else {
            self.column = None;
            return None;
        };
        let cells: Vec<&str> = row
            .trim_matches('|')
            .split(if row.starts_with('|') { "||" } else { "|" })
            .map(str::trim)
            .collect();
        let name = cells.iter().position(|cell| pattern!(r"^[A-Za-z]\w*[._][\w.]+$").is_match(cell));
        if self.column.is_none() && name.is_none() {
            let columns = || cells.iter().map(|cell| intent(cell)).enumerate().skip(1);
            let plain =
                cells.iter().position(|cell| pattern!("(?i)^(?:value|值|数值|配置值)$").is_match(cell));
            let current = columns().find(|(_, intent)| *intent == Some(false));
            self.column = current
                .or(plain.map(|column| (column, None)))
                .or_else(|| columns().find(|(_, intent)| intent.is_some()))
                .or(Some((0, None)));
        }
        let name = name.unwrap_or(0);
        let column = self.column.map_or(0, |(column, _)| column).max(name + 1);
        Some(format!("{} = {}", cells.get(name)?, cells.get(column)?))
    }
}

fn is_proposal_title(text: &str) -> bool {
    text.len() <= 24
        && text.split_whitespace().count() <= 3
        && !text.ends_with(':')
        && intent(text) == Some(true)
}

fn names_state(text: &str) -> bool {
    pattern!(r"(?i)config|settings|properties|environment|配置|环境").is_match(text)
}

fn is_title(text: &str) -> bool {
    text.split_whitespace().count() <= MAX_TITLE_WORDS && text.len() <= 72
}
