//! Open connections by the client software that they announced in ApiVersions (KIP-511), in a table of fixed size.

/// The most combinations of listener, client software name and version that are counted separately at one time.
const SLOTS: usize = 64;
/// A client software name or version longer than this many bytes is truncated.
const TEXT_BYTES: usize = 40;

/// A connection's entry in the table of client software names and versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Place {
    /// The client has not sent its software name and version.
    #[default]
    Unknown,
    /// The connection's client software is not recorded, because the table of software names and versions was full.
    Other,
    Slot(u8),
}

/// One combination of listener, client software name and version, for which connections are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Software {
    pub(crate) listener: usize,
    name: [u8; TEXT_BYTES],
    version: [u8; TEXT_BYTES],
}

fn pad(text: &str) -> [u8; TEXT_BYTES] {
    std::array::from_fn(|index| text.as_bytes().get(index).copied().unwrap_or(0))
}

fn unpad(padded: &[u8]) -> &str {
    padded.utf8_chunks().next().map_or("", |chunk| chunk.valid().trim_end_matches('\0'))
}

impl Software {
    pub(crate) fn new(listener: usize, name: &str, version: &str) -> Self {
        Software { listener, name: pad(name), version: pad(version) }
    }

    pub(crate) fn name(&self) -> &str {
        unpad(&self.name)
    }

    pub(crate) fn version(&self) -> &str {
        unpad(&self.version)
    }
}

/// The table of client software. Each slot counts its connections, and is free while that count is 0.
#[derive(Debug)]
pub(super) struct SoftwareTable([(Software, u32); SLOTS]);

impl SoftwareTable {
    pub(super) fn new() -> Self {
        SoftwareTable([(Software::new(0, "", ""), 0); SLOTS])
    }

    pub(super) fn enter(&mut self, software: Software) -> Place {
        // Client software whose name and version are both `unknown` or both `other` gets no counter of its own. Those metric
        // labels already stand for the connections without one, and a metric series must not appear twice.
        match (software.name(), software.version()) {
            ("unknown", "unknown") => return Place::Unknown,
            ("other", "other") => return Place::Other,
            _ => {}
        }
        let known = self.0.iter().position(|(it, _)| *it == software);
        let Some(index) = known.or_else(|| self.0.iter().position(|(_, count)| *count == 0)) else {
            return Place::Other;
        };
        self.0[index] = (software, self.0[index].1 + 1);
        Place::Slot(index as u8)
    }

    pub(super) fn leave(&mut self, place: Place) {
        if let Place::Slot(index) = place {
            self.0[usize::from(index)].1 -= 1;
        }
    }

    /// Counts connections by listener and client software. Every listener gets a row for `unknown` software.
    pub(super) fn count(
        &self,
        listeners: usize,
        connections: impl Iterator<Item = (usize, Place)>,
    ) -> Vec<(Software, u32)> {
        let mut without_slot = vec![[0; 2]; listeners];
        for (listener, place) in connections.filter(|(_, place)| !matches!(place, Place::Slot(_))) {
            if let Some(counts) = without_slot.get_mut(listener) {
                counts[usize::from(place == Place::Other)] += 1;
            }
        }
        let mut rows: Vec<_> = self.0.iter().copied().filter(|(_, count)| *count > 0).collect();
        for (listener, [unknown, other]) in without_slot.into_iter().enumerate() {
            rows.push((Software::new(listener, "unknown", "unknown"), unknown));
            rows.extend((other > 0).then(|| (Software::new(listener, "other", "other"), other)));
        }
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_counts_the_rest_as_other_and_frees_its_slots() {
        let mut table = SoftwareTable::new();
        let software = |number: usize| Software::new(0, &"n".repeat(100), &number.to_string());
        let places: Vec<_> = (0..SLOTS + 2).chain([0]).map(|number| table.enter(software(number))).collect();
        let rows = table.count(1, places.iter().map(|place| (0, *place)));
        assert_eq!((rows.len(), rows[0].0.name().len(), rows[0].1), (SLOTS + 2, TEXT_BYTES, 2));
        assert_eq!(rows.last().map(|(it, count)| (it.name(), *count)), Some(("other", 2)));
        table.leave(places[1]);
        assert_eq!(table.enter(software(999)), places[1]);
    }
}
