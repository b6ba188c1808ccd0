//! Random messages straight from the schema: valid, canonical bytes, made by a second implementation of the wire
//! format that shares nothing with the generated code. The tests of the protocol crate compare both with each other
//! and with Kafka's own classes.

use fastrand::Rng;

use crate::schema::{Base, Field, Message};

/// The bytes of a random message at `version`, as Kafka would write them.
pub fn message(message: &Message, version: i16, rng: &mut Rng) -> Vec<u8> {
    let mut out = Vec::new();
    Filler { message, version, rng }.fields(0, 0, &mut out);
    out
}

struct Filler<'m> {
    message: &'m Message,
    version: i16,
    rng: &'m mut Rng,
}

fn uvarint(mut value: u64, out: &mut Vec<u8>) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

impl Filler<'_> {
    fn fields(&mut self, index: usize, depth: usize, out: &mut Vec<u8>) {
        let fields = &self.message.structs[index].fields;
        let (version, flexible) = (self.version, self.message.flexible.contains(self.version));
        for field in fields.iter().filter(|f| f.tag.is_none() && f.versions.contains(version)) {
            self.value(field, flexible && field.follows_flexible, depth, out);
        }
        if !flexible {
            return;
        }
        let mut tags: Vec<(u32, Vec<u8>)> = Vec::new();
        for field in fields.iter().filter(|f| f.versions.contains(version)) {
            // Avoid a tagged field with its default value: Kafka does not write one, so the bytes would differ after a round
            // trip.
            if let Some(tag) = field.tag.filter(|_| self.rng.u64(..2) == 0) {
                let mut value = Vec::new();
                if self.tagged(field, depth, &mut value) {
                    tags.push((tag, value));
                }
            }
        }
        if self.rng.u64(..8) == 0 {
            let bytes = (0..self.rng.u64(..5)).map(|i| i as u8).collect();
            tags.push((100 + self.rng.u32(..1000), bytes));
        }
        tags.sort_by_key(|(tag, _)| *tag);
        uvarint(tags.len() as u64, out);
        for (tag, value) in tags {
            uvarint(u64::from(tag), out);
            uvarint(value.len() as u64, out);
            out.extend(value);
        }
    }

    /// Writes a value for a tagged field that differs from the field's default. Returns false if no such value was found.
    fn tagged(&mut self, field: &Field, depth: usize, out: &mut Vec<u8>) -> bool {
        match field.default.as_deref() {
            Some(default) if default != "null" => {
                let value: i64 = match (default, field.base) {
                    ("true", _) => 0,
                    ("false", _) => 1,
                    (number, _) => number.parse::<i64>().unwrap_or_default() ^ 5,
                };
                self.number(field.base, value as u64, out);
                true
            }
            _ => {
                if matches!(field.base, Base::Struct(_))
                    && !field.is_list
                    && field.is_nullable()
                    && self.rng.u64(..3) == 0
                {
                    // Write a null value, whose marker is a uvarint inside a tagged field. Return whether null differs from
                    // the field's default.
                    out.push(0);
                    return field.default.is_none();
                }
                // Generate a value that differs from the field's implicit default, as any non-null, non-empty value or
                // non-zero number does. A struct differs if it contains a number, because each number's low bit is set.
                self.some(field, true, depth, true, out);
                match field.base {
                    Base::Struct(index) if !field.is_list => {
                        self.message.structs[index].fields.iter().any(|f| {
                            f.tag.is_none()
                                && !f.is_list
                                && !matches!(
                                    f.base,
                                    Base::Bool | Base::String | Base::Bytes | Base::Struct(_)
                                )
                        })
                    }
                    _ => true,
                }
            }
        }
    }

    fn value(&mut self, field: &Field, flexible: bool, depth: usize, out: &mut Vec<u8>) {
        if field.nullable.contains(self.version) && self.rng.u64(..3) == 0 {
            match (field.is_list, field.base) {
                (false, Base::Struct(_)) => out.push(0xff),
                _ if flexible => out.push(0),
                (false, Base::String) => out.extend([0xff; 2]),
                _ => out.extend([0xff; 4]),
            }
        } else {
            self.some(field, flexible, depth, false, out);
        }
    }

    fn some(&mut self, field: &Field, flexible: bool, depth: usize, full: bool, out: &mut Vec<u8>) {
        if !field.is_list {
            if matches!(field.base, Base::Struct(_)) && field.is_nullable() {
                out.push(1);
            }
            return self.one(field.base, flexible, depth, full, out);
        }
        let most = if depth > 2 { 2 } else { 4 };
        let count = self.rng.u64(..most) + u64::from(full);
        if flexible {
            uvarint(count + 1, out);
        } else {
            out.extend((count as i32).to_be_bytes());
        }
        for _ in 0..count {
            self.one(field.base, flexible, depth + 1, false, out);
        }
    }

    fn one(&mut self, base: Base, flexible: bool, depth: usize, full: bool, out: &mut Vec<u8>) {
        match base {
            Base::Struct(index) => self.fields(index, depth, out),
            Base::String => {
                let alphabet: Vec<char> = "abcXYZ019.-_ äß€😀".chars().collect();
                // Some strings are longer than 127 bytes, so that their compact length takes two bytes.
                let length = if self.rng.u64(..20) == 0 { 140 } else { self.rng.u64(..9) };
                let text: String = (0..length + u64::from(full))
                    .map(|_| alphabet[self.rng.usize(..alphabet.len())])
                    .collect();
                if flexible {
                    uvarint(text.len() as u64 + 1, out);
                } else {
                    out.extend((text.len() as i16).to_be_bytes());
                }
                out.extend(text.as_bytes());
            }
            Base::Bytes => {
                let bytes: Vec<u8> =
                    (0..self.rng.u64(..20) + u64::from(full)).map(|_| self.rng.u8(..)).collect();
                if flexible {
                    uvarint(bytes.len() as u64 + 1, out);
                } else {
                    out.extend((bytes.len() as i32).to_be_bytes());
                }
                out.extend(bytes);
            }
            Base::Uuid => {
                out.extend((self.rng.u64(..) | 1).to_be_bytes());
                out.extend(self.rng.u64(..).to_be_bytes());
            }
            Base::Bool => out.push(if full { 1 } else { self.rng.u8(..2) }),
            base => {
                let small = self.rng.u64(..2) == 0;
                let value = self.rng.u64(..) | 1;
                self.number(base, if small { value & 0x7f } else { value }, out);
            }
        }
    }

    fn number(&mut self, base: Base, value: u64, out: &mut Vec<u8>) {
        match base {
            Base::Bool => out.push(u8::from(value & 1 == 1)),
            Base::Int8 => out.push(value as u8),
            Base::Int16 | Base::Uint16 | Base::ErrorCode => out.extend((value as u16).to_be_bytes()),
            Base::Uint32 | Base::Int32 => out.extend((value as u32).to_be_bytes()),
            // Generate a finite number, because not every NaN keeps its bits in a Java double.
            Base::Float64 => out.extend(f64::from(value as u32).to_be_bytes()),
            _ => out.extend(value.to_be_bytes()),
        }
    }
}
