//! `create.topics`: the topics that a server creates at startup.

use weir_protocol::messages::k19_create_topics::{CreatableTopic, CreatableTopicConfig};

use super::{BrokerConfig, keys};
use crate::MetadataError;
use crate::controller::validate_topic_name;

/// Parses `name[:partitions[:replicas[:cleanup.policy]]]`. A count that is left out is the broker's default.
fn parse(text: &str) -> Result<CreatableTopic, String> {
    fn count<T: std::str::FromStr + From<i8> + PartialOrd>(text: Option<&str>) -> Result<T, String> {
        let Some(text) = text.filter(|it| !it.is_empty()) else { return Ok(T::from(-1)) };
        text.parse()
            .ok()
            .filter(|count| *count > T::from(0))
            .ok_or_else(|| format!("{text:?} is not a count"))
    }
    let mut fields = text.splitn(4, ':').map(str::trim);
    let name = fields.next().unwrap_or_default().to_owned();
    validate_topic_name(&name).map_err(|error| error.to_string())?;
    let (num_partitions, replication_factor) = (count(fields.next())?, count(fields.next())?);
    let configs = match fields.next().map(str::to_ascii_lowercase) {
        None => Vec::new(),
        Some(policy) if matches!(&*policy, "compact" | "delete") => {
            vec![CreatableTopicConfig {
                name: "cleanup.policy".to_owned(),
                value: Some(policy),
                ..Default::default()
            }]
        }
        Some(other) => return Err(format!("{other:?} is neither compact nor delete")),
    };
    Ok(CreatableTopic { name, num_partitions, replication_factor, configs, ..Default::default() })
}

impl BrokerConfig {
    /// The topics of `create.topics`.
    ///
    /// # Errors
    /// An entry is malformed, or a topic has two. Startup refuses such properties.
    pub fn declared_topics(&self) -> Result<Vec<CreatableTopic>, MetadataError> {
        let mut topics: Vec<CreatableTopic> = Vec::new();
        for text in self.get(keys::CREATE_TOPICS).into_iter().filter(|it| !it.is_empty()) {
            let invalid = |reason: String| MetadataError::InvalidValue {
                name: keys::CREATE_TOPICS.name.to_owned(),
                value: text.clone(),
                reason: format!(
                    "{reason}; write name:partitions:replicas for each topic, such as orders:3:1,users"
                ),
            };
            let topic = parse(&text).map_err(invalid)?;
            if topics.iter().any(|it| it.name == topic.name) {
                return Err(invalid("the topic is named twice".to_owned()));
            }
            topics.push(topic);
        }
        Ok(topics)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_are_optional_and_positive() {
        let counts =
            |text| parse(text).map(|it| (it.num_partitions, it.replication_factor, it.configs.len())).ok();
        let found = ["t", "t:3", "t::2", "t : 3 : 1 : Compact"].map(counts);
        assert_eq!(found, [(-1, -1, 0), (3, -1, 0), (-1, 2, 0), (3, 1, 1)].map(Some));
        for wrong in ["", "a b", "t:0", "t:-1", "t:x", "t:1:40000", "t:1:1:keep", "t:1:1:compact:x"] {
            assert_eq!(counts(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn any_entry_is_refused_or_gives_a_valid_topic() {
        let pieces = ["t", ":", "1", "0", "-", " ", "é", ".", "compact", "99999999999"];
        for number in 0..10_000_u32 {
            let text =
                String::from_iter(number.to_string().bytes().map(|digit| pieces[usize::from(digit - b'0')]));
            if let Ok(topic) = parse(&text) {
                assert!(validate_topic_name(&topic.name).is_ok() && topic.num_partitions != 0, "{text}");
            }
        }
    }
}
