//! The CSV of `--export` and `--from-file`: `TOPIC,PARTITION,OFFSET`, preceded by `GROUP` for several groups.

use std::collections::BTreeMap;

use weir_client::TopicPartition;

/// Offsets by group. Lines without a group are under `None`.
pub(super) type Plans = BTreeMap<Option<String>, BTreeMap<TopicPartition, i64>>;

pub(super) fn line(group: Option<&str>, partition: &TopicPartition, offset: i64) -> String {
    let group = match group {
        Some(id) if id.contains([',', '"']) || id.trim() != id => format!("\"{}\",", id.replace('"', "\"\"")),
        Some(id) => format!("{id},"),
        None => String::new(),
    };
    format!("{group}{},{},{offset}", partition.topic, partition.partition)
}

pub(super) fn parse(text: &str) -> Result<Plans, String> {
    let mut plans = Plans::new();
    for (number, line) in (1_u64..).zip(text.lines()).filter(|(_, line)| !line.trim().is_empty()) {
        let (group, partition, offset) = fields(line).ok_or_else(|| {
            format!("line {number} is not [GROUP,]TOPIC,PARTITION,OFFSET with numbers from 0")
        })?;
        if plans
            .entry(group)
            .or_default()
            .insert(partition.clone(), offset)
            .is_some_and(|other| other != offset)
        {
            return Err(format!("line {number} gives {partition} a second offset"));
        }
    }
    Ok(plans)
}

/// Splits a CSV line into fields from the right, because only the group id, which comes first, can contain a comma.
fn fields(line: &str) -> Option<(Option<String>, TopicPartition, i64)> {
    let mut fields = line.rsplitn(4, ',').map(|field| {
        let field = field.trim();
        let quoted = field.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        quoted.map_or_else(|| field.to_owned(), |text| text.replace("\"\"", "\""))
    });
    let offset = fields.next()?.parse().ok().filter(|offset| *offset >= 0)?;
    let index = fields.next()?.parse().ok().filter(|index| *index >= 0)?;
    let topic = fields.next().filter(|topic| !topic.is_empty())?;
    Some((fields.next(), TopicPartition::new(topic, index), offset))
}
