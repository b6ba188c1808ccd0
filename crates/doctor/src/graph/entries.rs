//! Compares a sample of a holder's entries, whatever their class: what is equal in them, what varies, and how large their arrays are.
//!
//! Values are compared by their checksums. The only text that is kept is a metric's name, the ids that [`is_id`] knows, and
//! the keys that [`is_known_tag`] knows.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::io;

use flate2::Crc;

use super::census::key;
use super::choice::Choice;
use super::objects::{Graph, MAX_NAME_BYTES};
use super::sources::{is_id, is_known_tag};
use super::tree::{ROOT, Tree};
use crate::catalog::is_kafka;
use crate::heap::ids::IdMap;
use crate::hprof::{Origin, number};
use crate::secrets::readable_name;

const SAMPLE: u64 = 500;
/// Fewer objects are not what multiplies.
const MIN_ENTRIES: u64 = 8;
/// The most pairs of a group and a class that are counted.
const MAX_TALLIES: usize = 1 << 16;
/// The most references that are followed from an entry, and the most fields that are compared.
const MAX_DEPTH: usize = 4;
const MAX_FIELDS: usize = 64;
/// The most objects that are searched in a collection inside an entry.
const MAX_ELEMENTS: usize = 32;
/// The most entries that are compared as a whole, and the most objects of each.
const MAX_COPIES: usize = 50;
const MAX_COPY_OBJECTS: usize = 1_000;

#[derive(Debug, Clone)]
pub(crate) struct Entries {
    pub(crate) class: String,
    pub(crate) count: u64,
    pub(crate) sampled: u64,
    /// How many of how many entries of the usual size have the same content, if most have.
    pub(crate) copies: Option<(u64, u64)>,
    /// The fields that most entries have, nearest first.
    pub(crate) fields: Vec<Field>,
    /// The class of the collection's own nodes, if they have more bytes below them than the entries.
    pub(super) node_class: Option<String>,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Field {
    /// The fields from the entry on, such as `id.tags[client.id]`. It is empty for the entry itself.
    pub(crate) path: String,
    /// The number of its different values in the sample.
    pub(crate) values: u64,
    pub(crate) is_number: bool,
    /// The id or metric name, or the beginning of most values followed by `*`.
    pub(crate) name: Option<String>,
    /// The least, the median and the largest size of an array, or of a string's.
    pub(crate) array_bytes: Option<[u64; 3]>,
    /// Whether separate arrays with the same content take a quarter of the sample's bytes.
    pub(crate) is_copied: bool,
}

/// The objects of one class in one group.
#[derive(Default)]
struct Tally {
    group: u32,
    class: u32,
    count: u64,
    /// The bytes below them, and the most below one of them.
    bytes: u64,
    largest_bytes: u64,
    /// How many are held by an object of their own class, as the nodes of a list or a tree are.
    nested: u64,
    sample: Vec<u32>,
}

impl Tally {
    fn is_linked(&self) -> bool {
        self.nested > self.count / 2
    }
}

/// The entries of each holder that has a tenth of the heap, and of the largest.
pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    choice: &Choice,
) -> io::Result<Vec<Option<Entries>>> {
    let is_large =
        |holder: &u8| *holder == 0 || choice.holders[usize::from(*holder)].1 >= tree.live_bytes / 10;
    let is_counted: Vec<_> =
        choice.holder_of.iter().map(|holder| holder.as_ref().is_some_and(is_large)).collect();
    let (mut tallies, mut places) = (Vec::<Tally>::new(), IdMap::default());
    for object in tree.objects().filter(|object| is_counted[tree.mark[*object as usize] as usize]) {
        let (group, class, parent) =
            (tree.mark[object as usize], graph.class(object), tree.parent[object as usize]);
        let place = places.get(key(group, class)).map_or(tallies.len(), |place| place as usize);
        if place == tallies.len() && place < MAX_TALLIES {
            places.insert(key(group, class), place as u32);
            tallies.push(Tally { group, class, ..Tally::default() });
        }
        let Some(tally) = tallies.get_mut(place) else { continue };
        tally.count += 1;
        if parent != ROOT && graph.class(parent) == class {
            tally.nested += 1;
        } else {
            tally.bytes = tally.bytes.saturating_add(tree.below[object as usize]);
            tally.largest_bytes = tally.largest_bytes.max(tree.below[object as usize]);
        }
    }
    let of_holder = |holder: u8| {
        let least = choice.holders[usize::from(holder)].1 / 4;
        tallies.iter().enumerate().filter(move |(_, it)| {
            let is_spread = it.is_linked() || it.largest_bytes <= it.bytes / 2;
            choice.holder_of[it.group as usize] == Some(holder)
                && it.count >= MIN_ENTRIES
                && it.bytes >= least
                && is_spread
        })
    };
    // The outermost objects have the most bytes below them. A collection's own objects are entries only if nothing else is.
    let rank = |(_, it): &(usize, &Tally)| {
        let layout = &graph.classes.layouts[it.class as usize];
        (!it.is_linked(), !layout.is_container, !layout.is_array, it.bytes)
    };
    let holders = 0..choice.holders.len() as u8;
    let chosen: Vec<_> = holders.clone().map(|holder| Some(of_holder(holder).max_by_key(rank)?.0)).collect();
    let nodes = holders.map(|holder| {
        of_holder(holder).map(|(_, it)| it).filter(|it| it.is_linked()).max_by_key(|it| it.bytes)
    });
    let nodes: Vec<_> = nodes.map(|it| it.map(|it| graph.classes.name(it.class))).collect();
    sample(graph, tree, &mut tallies, &chosen);
    let compare = |(place, node_class): (Option<usize>, _)| {
        let Some(Tally { class, count, sample, .. }) = place.map(|place| &tallies[place]) else {
            return Ok(None);
        };
        let walk = Walk { origin, graph, tree, sample };
        let (copies, fields) = (walk.copies()?, walk.fields()?);
        Ok(Some(Entries {
            class: graph.classes.name(*class),
            count: *count,
            sampled: sample.len() as u64,
            copies,
            fields,
            node_class,
        }))
    };
    chosen.into_iter().zip(nodes).map(compare).collect()
}

/// Takes one object from each of [`SAMPLE`] equal runs of a chosen tally's objects. Its place in the run varies, because
/// entries often repeat with a period.
fn sample(graph: &Graph<'_>, tree: &Tree<'_>, tallies: &mut [Tally], chosen: &[Option<usize>]) {
    for place in chosen.iter().flatten() {
        let Tally { group, class, count, ref mut sample, .. } = tallies[*place];
        let mut objects = tree
            .objects()
            .filter(|object| graph.class(*object) == class && tree.mark[*object as usize] == group);
        let (runs, mut next) = (count.min(SAMPLE), 0);
        for run in 0..runs {
            let index = run * count / runs + (run.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32) % (count / runs);
            sample.extend(objects.nth((index - next) as usize));
            next = index + 1;
        }
    }
}

/// The value that each entry has at one path of fields.
struct Column {
    path: String,
    objects: Vec<u32>,
    depth: usize,
    /// Whether the values are ids or the names of metrics.
    is_name: bool,
    is_in_metric: bool,
}

struct Walk<'a> {
    origin: &'a Origin,
    graph: &'a Graph<'a>,
    tree: &'a Tree<'a>,
    sample: &'a [u32],
}

/// The most frequent value and its count.
fn most_frequent<T: Ord>(values: impl Iterator<Item = T>) -> Option<(T, usize)> {
    let mut counts = BTreeMap::new();
    values.for_each(|value| *counts.entry(value).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count)
}

fn joined(path: &str, field: &str) -> String {
    if path.is_empty() { field.to_owned() } else { format!("{path}.{field}") }
}

impl Walk<'_> {
    fn fields(&self) -> io::Result<Vec<Field>> {
        let graph = self.graph;
        let first = |path: &str, objects, depth| Column {
            path: path.to_owned(),
            objects,
            depth,
            is_name: false,
            is_in_metric: false,
        };
        let mut columns = VecDeque::from([first("", self.sample.to_vec(), 0)]);
        // A map's key belongs to its value, and the value to its key.
        for (path, names) in [("(key)", &["key"][..]), ("(value)", &["value", "val"])] {
            let other = |entry: &u32| {
                let node = Some(self.tree.parent[*entry as usize])
                    .filter(|it| *it != ROOT && graph.layout(*it).is_container)?;
                names.iter().find_map(|name| graph.field(node, name)).filter(|other| other != entry)
            };
            columns.push_back(first(path, self.sample.iter().filter_map(other).collect(), 1));
        }
        // An object that is reached again, such as through a reference back to the entry, has been compared already.
        let (mut fields, mut seen) = (Vec::new(), BTreeSet::new());
        while let Some(mut column) = columns.pop_front().filter(|_| fields.len() < MAX_FIELDS) {
            let main = most_frequent(column.objects.iter().filter(|it| **it != 0).map(|it| graph.class(*it)));
            let Some((class, _)) = main.filter(|(_, count)| 2 * count >= self.sample.len()) else { continue };
            column.objects.retain(|object| *object != 0 && graph.class(*object) == class);
            if seen.len() >= 4 * MAX_FIELDS || !seen.insert(column.objects.clone()) {
                continue;
            }
            let distinct = column.objects.iter().copied().collect::<BTreeSet<_>>();
            let (layout, is_shared) =
                (&graph.classes.layouts[class as usize], 2 * distinct.len() <= column.objects.len());
            let may_have_ids =
                (column.is_in_metric && layout.is_container) || is_kafka(&graph.classes.name(class));
            if let Some(field) = self.arrays(&column, &distinct)? {
                fields.push(field);
            } else if is_shared && !(may_have_ids && distinct.len() > 1) {
                let values = self.values(&column, distinct.len());
                fields.push(Field { path: column.path, values, ..Field::default() });
            } else if column.depth < MAX_DEPTH
                && (layout.is_array || (layout.is_container && column.depth > 0))
            {
                columns.extend(self.elements(&column)?);
            } else if column.depth < MAX_DEPTH {
                fields.extend(self.numbers(&column, class)?);
                columns.extend(
                    self.references(&column, class)
                        .into_iter()
                        .take((4 * MAX_FIELDS).saturating_sub(columns.len())),
                );
            }
        }
        Ok(fields)
    }

    fn references(&self, column: &Column, class: u32) -> Vec<Column> {
        let (graph, name) = (self.graph, self.graph.classes.name(class));
        let is_metric = name.ends_with(".MetricName") || name.ends_with(".Meter$Id");
        let slots =
            graph.classes.slots(&graph.classes.layouts[class as usize]).iter().enumerate().take(MAX_FIELDS);
        let child = |(index, label): (usize, u32)| {
            let member = graph.classes.member(label);
            let objects = column.objects.iter().map(|object| graph.references(*object)[index]);
            Column {
                path: joined(&column.path, member),
                // A link to the next node is no part of an entry.
                objects: objects.filter(|object| graph.class(*object) != class).collect(),
                depth: column.depth + 1,
                is_name: (is_metric && member == "name")
                    || (is_kafka(&graph.classes.declaring(label)) && is_id(member, false)),
                is_in_metric: is_metric || column.is_in_metric,
            }
        };
        slots.map(|(index, slot)| child((index, slot.label))).collect()
    }

    /// A column for each tag of a metric, or else one for the first element of a collection.
    fn elements(&self, column: &Column) -> io::Result<Vec<Column>> {
        let graph = self.graph;
        let mut found = BTreeMap::<String, Vec<u32>>::new();
        for &collection in &column.objects {
            let contents = graph.contents(collection, MAX_ELEMENTS);
            let pair = |tag: &u32| graph.field(*tag, "key").zip(graph.field(*tag, "value"));
            let (keys, values): (Vec<_>, Vec<_>) =
                contents.iter().filter(|_| column.is_in_metric).filter_map(pair).unzip();
            for (tag, value) in graph.texts(self.origin, &keys, MAX_NAME_BYTES)?.into_iter().zip(values) {
                if let Some(tag) = tag {
                    found.entry(tag).or_default().push(value);
                }
            }
            let first = contents.into_iter().find(|object| !graph.layout(*object).is_container);
            found.entry(String::new()).or_default().extend(first.filter(|_| keys.is_empty()));
        }
        let child = |((tag, objects), number): ((String, _), u32)| Column {
            path: match tag.is_empty() || is_known_tag(&tag) {
                true => format!("{}[{tag}]", column.path),
                false => format!("{}[#{number}]", column.path),
            },
            objects,
            depth: column.depth + 1,
            is_name: is_id(&tag, true),
            is_in_metric: false,
        };
        Ok(found
            .into_iter()
            .filter(|(_, objects)| 2 * objects.len() >= self.sample.len())
            .zip(1..)
            .map(child)
            .collect())
    }

    /// The primitive fields, except those that are always 0.
    fn numbers(&self, column: &Column, class: u32) -> io::Result<Vec<Field>> {
        let classes = self.graph.classes;
        let mut primitives: Vec<_> =
            classes.primitives(class).take(MAX_FIELDS).map(|it| (it, BTreeSet::new())).collect();
        for object in &column.objects {
            let bytes = self.graph.fields(self.origin, *object)?;
            for ((.., place), values) in &mut primitives {
                values.extend(bytes.get(place.clone()).map(number));
            }
        }
        let is_boxed = classes.name(class).starts_with("java.lang.") && primitives.len() == 1;
        let set = primitives.into_iter().filter(|(_, values)| values.iter().any(|value| *value != 0));
        let field = |((label, ..), values): ((u32, _, _), BTreeSet<u64>)| Field {
            path: if is_boxed { column.path.clone() } else { joined(&column.path, classes.member(label)) },
            values: self.values(column, values.len()),
            is_number: true,
            ..Field::default()
        };
        Ok(set.map(field).collect())
    }

    /// The number of a column's values. If some entries have a null or an object of another class there, that is one more.
    fn values(&self, column: &Column, found: usize) -> u64 {
        found as u64 + u64::from(column.objects.len() < self.sample.len())
    }

    /// Compares a column's contents, if it has strings or primitive arrays.
    fn arrays(&self, column: &Column, distinct: &BTreeSet<u32>) -> io::Result<Option<Field>> {
        let graph = self.graph;
        let mut contents = Vec::new();
        for array in distinct
            .iter()
            .map(|object| graph.characters(*object).unwrap_or(*object))
            .collect::<BTreeSet<_>>()
        {
            let Some(content) = graph.checksum(self.origin, array)? else { return Ok(None) };
            contents.push(content);
        }
        contents.sort_unstable();
        let array_bytes = [0, contents.len() / 2, contents.len() - 1].map(|index| contents[index].0);
        let copied: u64 = contents.windows(2).filter(|pair| pair[0] == pair[1]).map(|pair| pair[0].0).sum();
        let sample_bytes =
            self.sample.iter().map(|entry| self.tree.below[*entry as usize]).fold(0, u64::saturating_add);
        contents.dedup();
        let names = if column.is_name {
            graph.texts(self.origin, &column.objects, MAX_NAME_BYTES)?
        } else {
            Vec::new()
        };
        Ok(Some(Field {
            path: column.path.clone(),
            values: self.values(column, contents.len()),
            name: common_name(names.into_iter().filter_map(|name| readable_name(&name?)).collect()),
            array_bytes: Some(array_bytes),
            is_copied: copied > sample_bytes / 4 && 4 * contents.len() <= distinct.len(),
            ..Field::default()
        }))
    }

    /// See [`Entries::copies`]. Copies have the same size, so only entries of the most frequent size are read.
    fn copies(&self) -> io::Result<Option<(u64, u64)>> {
        let size = |entry: &u32| self.tree.below[*entry as usize];
        let usual =
            most_frequent(self.sample.iter().map(size)).filter(|(_, count)| 2 * count > self.sample.len());
        let Some((bytes, count)) = usual else { return Ok(None) };
        let entries =
            self.sample.iter().filter(|entry| size(entry) == bytes).step_by(count.div_ceil(MAX_COPIES));
        let contents = entries.map(|entry| self.content(*entry)).collect::<io::Result<Vec<_>>>()?;
        let most = most_frequent(contents.iter().flatten()).filter(|(_, count)| 2 * count > contents.len());
        Ok(most.map(|(_, count)| (count as u64, contents.len() as u64)))
    }

    /// A checksum of the objects that belong to an entry. Any other object counts by its identity. It is `None` if the
    /// entry is too large to be read as a whole.
    fn content(&self, entry: u32) -> io::Result<Option<u32>> {
        let (graph, mut crc) = (self.graph, Crc::new());
        let (mut objects, mut places, mut next) = (vec![entry], HashMap::from([(entry, 0)]), 0);
        while let Some(&object) = objects.get(next) {
            if objects.len().max(graph.references(object).len()) > MAX_COPY_OBJECTS {
                return Ok(None);
            }
            crc.update(&graph.class(object).to_be_bytes());
            crc.update(&graph.checksum(self.origin, object)?.map_or(0, |(_, sum)| sum).to_be_bytes());
            let bytes = graph.fields(self.origin, object)?;
            graph
                .classes
                .primitives(graph.class(object))
                .for_each(|(.., place)| crc.update(bytes.get(place).unwrap_or_default()));
            for &target in graph.references(object) {
                let is_own = target != 0 && places.contains_key(&self.tree.parent[target as usize]);
                if is_own && !places.contains_key(&target) {
                    places.insert(target, objects.len() as u32);
                    objects.push(target);
                }
                crc.update(&places.get(&target).map_or(target, |place| !place).to_be_bytes());
            }
            next += 1;
        }
        Ok(Some(crc.sum()))
    }
}

/// The one name, or the beginning that the middle three quarters of the sorted names share.
fn common_name(mut names: Vec<String>) -> Option<String> {
    names.sort_unstable();
    if names.first()? == names.last()? {
        return names.pop();
    }
    let (low, high) = (&names[names.len() / 8], &names[names.len() - 1 - names.len() / 8]);
    let shared: String =
        low.chars().zip(high.chars()).take_while(|(one, other)| one == other).map(|(c, _)| c).collect();
    let shared = match shared.trim_end_matches(char::is_alphanumeric) {
        "" => shared.trim_end_matches(char::is_numeric),
        words => words,
    };
    (shared.len() >= 3).then(|| format!("{shared}*"))
}
