//! The languages of the doctor's reports, English and Chinese. Every sentence is written in both, side by side, so that no
//! translation can be forgotten. JSON keys, ids and quotations from the evidence are not translated.

use std::fmt;

/// A language of the reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Language {
    /// English, with the code `en`.
    #[default]
    English,
    /// Chinese, with the code `zh`.
    Chinese,
}

impl Language {
    /// The language's code, `en` or `zh`.
    pub fn code(self) -> &'static str {
        match self {
            Self::English => "en",
            Self::Chinese => "zh",
        }
    }
}

/// A text in both languages of the reports.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text {
    /// The English text.
    pub en: String,
    /// The Chinese text.
    pub zh: String,
}

impl Text {
    /// Creates a text that is the same in every language, such as a name, a number or a quotation.
    pub(crate) fn verbatim(text: impl Into<String>) -> Self {
        let en = text.into();
        Self { zh: en.clone(), en }
    }

    /// Returns this text's version in `language`.
    pub fn get(&self, language: Language) -> &str {
        match language {
            Language::English => &self.en,
            Language::Chinese => &self.zh,
        }
    }

    /// Joins texts with a separator for each language.
    pub(crate) fn join<'a>(
        texts: impl IntoIterator<Item = &'a Self>,
        en_between: &str,
        zh_between: &str,
    ) -> Self {
        let (en, zh): (Vec<_>, Vec<_>) =
            texts.into_iter().map(|text| (text.en.as_str(), text.zh.as_str())).unzip();
        Self { en: en.join(en_between), zh: zh.join(zh_between) }
    }
}

/// Uses the string verbatim in both languages.
impl From<String> for Text {
    fn from(text: String) -> Self {
        Self::verbatim(text)
    }
}

/// Converts a string to a report text that is the same in English and Chinese.
impl From<&str> for Text {
    fn from(text: &str) -> Self {
        Self::verbatim(text)
    }
}

/// Displays the English text, for logs and errors.
impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.en)
    }
}

/// Makes a [`Text`] of two format strings over the same variables. Named values may follow the strings. Named texts follow
/// a semicolon, and each is inserted in the matching language.
macro_rules! text {
    ($en:literal, $zh:literal $(, $name:ident = $value:expr)* $(,)?) => {
        $crate::language::Text { en: format!($en $(, $name = $value)*), zh: format!($zh $(, $name = $value)*) }
    };
    ($en:literal, $zh:literal $(, $name:ident = $value:expr)*; $($text:ident),+ $(,)?) => {
        $crate::language::Text {
            en: { $(let $text = &$text.en;)+ format!($en $(, $name = $value)*) },
            zh: { $(let $text = &$text.zh;)+ format!($zh $(, $name = $value)*) },
        }
    };
}
pub(crate) use text;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_languages_are_made_of_the_same_values() {
        let count = 3;
        let of = text!("{count} threads", "{count} 个线程");
        assert_eq!(of.get(Language::Chinese), "3 个线程");
        let whole = text!("{of} in {place}", "{place} 中的 {of}", place = "heap"; of);
        assert_eq!((whole.en.as_str(), whole.zh.as_str()), ("3 threads in heap", "heap 中的 3 个线程"));
        assert_eq!(Text::join([&of, &Text::verbatim("x")], ", ", "、").zh, "3 个线程、x");
    }
}
