//! The CSV of `--export` and `--from-file`: `TOPIC,PARTITION,OFFSET`, preceded by `GROUP` for several groups.

use std::collections::BTreeMap;

use csv::{QuoteStyle, ReaderBuilder, WriterBuilder};
use weir_client::TopicPartition;

/// Offsets by group. Lines without a group are under `None`.
pub(super) type Plans = BTreeMap<Option<String>, BTreeMap<TopicPartition, i64>>;

pub(super) fn line(group: Option<&str>, partition: &TopicPartition, offset: i64) -> String {
    let (index, offset, mut bytes) = (partition.partition.to_string(), offset.to_string(), Vec::new());
    let fields = group.into_iter().chain([&*partition.topic, &index, &offset]);
    let style =
        if group.is_some_and(|id| id.trim() != id) { QuoteStyle::Always } else { QuoteStyle::Necessary };
    // The buffer only has to hold a usual line, and the writer flushes it when it is dropped.
    WriterBuilder::new()
        .quote_style(style)
        .buffer_capacity(128)
        .from_writer(&mut bytes)
        .write_record(fields)
        .expect("a vector takes any bytes");
    String::from_utf8_lossy(bytes.trim_ascii_end()).into_owned()
}

/// Parses the text of a file. Input is untrusted.
pub(super) fn parse(text: &str) -> Result<Plans, String> {
    // Every line ends with numbers, so the last separator of a file is never part of a group id.
    let separator = text.trim_end().bytes().rfind(|it| b",;\t".contains(it)).unwrap_or(b',');
    let mut reader = ReaderBuilder::new();
    reader.has_headers(false).flexible(true).delimiter(separator);
    let mut plans = Plans::new();
    for record in reader.from_reader(text.as_bytes()).into_records() {
        let record = record.map_err(|error| error.to_string())?;
        let Some(last) = (0..record.len()).rfind(|index| !record[*index].trim().is_empty()) else { continue };
        // A record's position is before the empty lines that precede it.
        let rest = text[record.position().map_or(0, |it| it.byte() as usize)..].trim_start();
        let number = || 1 + text[..text.len() - rest.len()].matches('\n').count();
        let (group, partition, offset) =
            entry(&Vec::from_iter(record.iter().take(last + 1))).ok_or_else(|| {
                format!("line {} is not [GROUP,]TOPIC,PARTITION,OFFSET with numbers from 0", number())
            })?;
        // Only quotes make spaces part of a group id.
        let group = group.map(|id| if rest.starts_with('"') { id } else { id.trim() }.to_owned());
        if plans
            .entry(group)
            .or_default()
            .insert(partition.clone(), offset)
            .is_some_and(|other| other != offset)
        {
            return Err(format!("line {} gives {partition} a second offset", number()));
        }
    }
    Ok(plans)
}

fn entry<'a>(fields: &[&'a str]) -> Option<(Option<&'a str>, TopicPartition, i64)> {
    let (group @ ([] | [_]), [topic, index, offset]) = fields.split_last_chunk()? else { return None };
    let offset = offset.trim().parse().ok().filter(|offset| *offset >= 0)?;
    let index = index.trim().parse().ok().filter(|index| *index >= 0)?;
    let topic = Some(topic.trim()).filter(|topic| !topic.is_empty())?;
    Some((group.first().copied(), TopicPartition::new(topic, index), offset))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_as_a_spreadsheet_saves_it_gives_the_offsets_of_a_clean_one() {
        let offsets =
            [(0, 12), (1, 34)].map(|(index, offset)| (TopicPartition::new("orders", index), offset));
        for text in [
            "orders,0,12\norders,1,34",
            "orders;0;12\r\n;;\r\norders;1;34\r\n",
            "orders\t0\t12\t\n\n\"orders\"\t1\t34\t\n",
            "orders,0,12,\norders, 1, 34 ,\n,,,\n",
        ] {
            assert_eq!(parse(text), Ok(Plans::from([(None, offsets.clone().into())])), "{text:?}");
        }
    }

    #[test]
    fn spaces_around_a_group_id_do_not_name_another_group() {
        assert_eq!(parse(" g1 , t, 0, 5"), parse("g1,t,0,5"));
    }

    #[test]
    fn an_error_names_its_line() {
        for (text, start) in [
            ("t,0,1\r\n\r\nt,one,1\r\n", "line 3 is not"),
            ("a,b,t,0,1", "line 1 is not"),
            ("t;0;1\nt,1,1", "line 1 is not"),
            ("t,0,1\nt,0,2", "line 2 gives"),
        ] {
            assert!(parse(text).unwrap_err().starts_with(start), "{text:?}");
        }
    }

    #[test]
    fn any_exported_group_id_is_read_again() {
        let (mut rng, partition) = (weir_testkit::rng(), TopicPartition::new("t", 3));
        for _ in 0..200 {
            let id = String::from_iter(
                (0..rng.usize(1..6)).filter_map(|_| rng.choice([',', ';', '\t', '"', ' ', '\n', 'ä'])),
            );
            let expected = Plans::from([(Some(id.clone()), [(partition.clone(), 7)].into())]);
            assert_eq!(parse(&line(Some(&id), &partition, 7)), Ok(expected), "{id:?}");
        }
    }
}
