//! Accounts for the native memory in a heap dump: counts each native allocation once, by category and holder, and compares
//! the totals with the JVM's own counters.
//!
//! Nothing is estimated. Any difference between the totals and the JVM's counters is reported as a line of its own.
//! [`Account::conclusions`] lists what a corrupt dump cannot prove.
//!
//! Every allocation is counted once, for its owner; slices, duplicates and other views count as 0 bytes. Sizes are those
//! that the JVM counts: with page alignment, 4,096 bytes more than the capacity. The total is compared with the counters
//! in `java.nio.Bits`, and mapped files with those in `FileChannelImpl`; any difference is shown. The "last use" of a
//! cached buffer is its `limit`, which is the size of its last read or write.
//!
//! Threads are grouped by role: network threads (per listener), request handlers, replica fetchers, remote-log readers,
//! log cleaners and KRaft. Other threads are grouped by name. Minimum, P50, P95 and maximum cover only threads that have
//! buffers, and percentiles are not interpolated. Shares are relative to all bytes that threads and objects hold.

mod attribution;
mod conclusions;

use std::collections::HashMap;

use crate::heap::{Allocation, Books, Heap, Held, Pool};

pub use attribution::Group;
pub(crate) use attribution::{Spread, ThreadUse};
pub(crate) use conclusions::Conclusion;
pub use conclusions::Holds;

/// The category of a native allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Class {
    /// A temporary buffer that a thread keeps for its next I/O through a heap buffer.
    Cached,
    /// A temporary buffer of an I/O call that is under way.
    InFlight,
    /// A direct buffer that application or JDK objects hold.
    Held,
    /// An unreachable buffer. Its memory is freed when its cleaner runs, which needs a garbage collection.
    Garbage,
    /// A buffer for which no holder was found, in a dump that cannot prove that it is unreachable.
    Unknown,
    /// A mapped file.
    Mapped,
    /// The JDK's class image, which the JVM maps into memory.
    Image,
    /// Memory that code other than the JDK allocated or will free, and segments of `java.lang.foreign`.
    Foreign,
}

impl Class {
    /// All categories, in the order of reports.
    pub const ALL: [Self; 8] = [
        Self::Cached,
        Self::InFlight,
        Self::Held,
        Self::Garbage,
        Self::Unknown,
        Self::Mapped,
        Self::Image,
        Self::Foreign,
    ];

    /// The name of this allocation category in JSON output.
    pub fn name(self) -> &'static str {
        match self {
            Self::Cached => "cached",
            Self::InFlight => "in_flight",
            Self::Held => "held",
            Self::Garbage => "garbage",
            Self::Unknown => "unknown",
            Self::Mapped => "mapped",
            Self::Image => "image",
            Self::Foreign => "foreign",
        }
    }

    /// Classifies an allocation.
    pub fn of(allocation: &Allocation) -> Self {
        match (&allocation.held, allocation.books) {
            (_, Books::Mapped) => Self::Mapped,
            (Held::Cached(_), _) => Self::Cached,
            (Held::InFlight(..), _) => Self::InFlight,
            (Held::Objects(holder), Books::None) if holder.owner.starts_with("jdk.internal.jimage.") => {
                Self::Image
            }
            // An arena frees a memory segment, so the segment's memory is in use whether or not a holder was found.
            (Held::Unknown, Books::None) if !is_segment(allocation) => Self::Unknown,
            (_, Books::None) => Self::Foreign,
            (Held::Objects(_), Books::Direct) if is_segment(allocation) => Self::Foreign,
            (Held::Objects(_), Books::Direct) => Self::Held,
            (Held::Garbage, Books::Direct) => Self::Garbage,
            (Held::Unknown, Books::Direct) => Self::Unknown,
        }
    }
}

fn is_segment(allocation: &Allocation) -> bool {
    allocation.class.starts_with("jdk.internal.foreign.")
}

/// The total size and the number of a set of native memory allocations.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Sum {
    /// The total size of the summed allocations, in bytes.
    pub bytes: u64,
    /// The sum of the allocated buffers' capacities, in bytes.
    pub capacity_bytes: u64,
    /// The number of native allocations in this sum.
    pub count: u64,
}

impl Sum {
    fn add(&mut self, allocation: &Allocation) {
        self.bytes += allocation.bytes;
        self.capacity_bytes += allocation.capacity;
        self.count += 1;
    }
}

/// The total of one category of native allocations in one JVM pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Line {
    /// The category of the allocations.
    pub class: Class,
    /// The JVM buffer pool whose counters include these native allocations, if any.
    pub books: Books,
    /// The number and total size of the allocations.
    pub sum: Sum,
}

/// The total of one JVM buffer pool's buffers in a heap dump, beside the JVM's own counters for that pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Reconciled {
    /// The total of this JVM buffer pool's buffers that were found in the heap dump.
    pub found: Sum,
    /// The JVM's own counters for this buffer pool, if the dump has them.
    pub counted: Option<Pool>,
}

impl Reconciled {
    /// The JVM's counters minus the dump's sums: bytes, capacity and buffers. `None` without counters.
    pub fn difference(&self) -> Option<(i128, i128, i128)> {
        let counted = self.counted?;
        let less = |one: u64, other: u64| i128::from(one) - i128::from(other);
        Some((
            less(counted.used_bytes, self.found.bytes),
            less(counted.capacity_bytes, self.found.capacity_bytes),
            less(counted.count, self.found.count),
        ))
    }

    /// Whether the buffers found in the heap dump match the JVM's own counters for their buffer pool, both in number and in
    /// total bytes.
    pub fn is_exact(&self) -> bool {
        self.difference().is_some_and(|(bytes, _, count)| bytes == 0 && count == 0)
    }
}

/// The native memory that one field of a Java class keeps alive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    /// The Java field that holds the native memory, as `class.field`.
    pub name: String,
    /// The category of the allocations that are held.
    pub class: Class,
    /// The number and total size of this owner's native allocations.
    pub sum: Sum,
    /// The size of this owner's largest native allocation, in bytes.
    pub(crate) largest_bytes: u64,
    /// The reference path that leads to this owner's largest native allocation.
    pub path: Vec<String>,
    /// Whether the reference path to the largest allocation begins at a GC root.
    pub complete: bool,
}

/// The native allocations of one dump, summed by category, thread and owner.
#[derive(Debug, Clone, Default)]
pub struct Account {
    /// The native allocations summed by category and JVM buffer pool. Empty sums are omitted.
    pub lines: Vec<Line>,
    /// The size of the `direct` pool, both as summed from the heap dump and as the JVM's counters report it.
    pub direct: Reconciled,
    /// The dump's sum and the JVM's counters for the `mapped` pool.
    pub mapped: Reconciled,
    /// The JVM's direct memory limit in bytes, if the heap dump has it.
    pub limit_bytes: Option<u64>,
    /// Bytes available to the next direct allocation: the direct memory limit minus the capacity of all buffers in the
    /// direct pool.
    pub(crate) left_bytes: Option<u64>,
    /// The sum of the temporary direct buffers, cached or in use by an I/O call, that no JVM buffer pool counts.
    pub(crate) uncounted_temporary: Sum,
    /// The bytes of native memory that threads and objects hold, in a JVM pool or not. Each thread group's share refers to
    /// this total.
    pub(crate) whole_bytes: u64,
    /// The JVM's threads grouped by role. The groups that hold the most bytes come first.
    pub groups: Vec<Group>,
    /// Threads that have temporary buffers, those with most bytes first.
    pub threads: Vec<ThreadUse>,
    /// The holders of native memory other than the threads' buffer caches, largest first.
    pub owners: Vec<Owner>,
    /// Indexes of the heap's allocations other than mapped files, largest first.
    pub largest: Vec<usize>,
    /// The statements about memory that this heap dump does or does not prove.
    pub conclusions: Vec<Conclusion>,
}

impl Account {
    /// Sums up the native allocations of a heap dump.
    pub fn of(heap: &Heap) -> Self {
        let mut sums: HashMap<(Class, Books), Sum> = HashMap::new();
        let mut owners: HashMap<(&str, Class), Owner> = HashMap::new();
        let mut account = Self {
            direct: Reconciled { counted: heap.statics.direct, ..Reconciled::default() },
            mapped: Reconciled { counted: heap.statics.mapped, ..Reconciled::default() },
            limit_bytes: heap.statics.max_direct_bytes,
            ..Self::default()
        };
        for allocation in &heap.allocations {
            let class = Class::of(allocation);
            sums.entry((class, allocation.books)).or_default().add(allocation);
            match allocation.books {
                Books::Direct => account.direct.found.add(allocation),
                Books::Mapped => account.mapped.found.add(allocation),
                Books::None if matches!(class, Class::Cached | Class::InFlight) => {
                    account.uncounted_temporary.add(allocation);
                }
                Books::None => {}
            }
            let Held::Objects(holder) = &allocation.held else { continue };
            let owner = owners.entry((&*holder.owner, class)).or_insert_with(|| Owner {
                name: holder.owner.to_string(),
                class,
                sum: Sum::default(),
                largest_bytes: 0,
                path: Vec::new(),
                complete: false,
            });
            owner.sum.add(allocation);
            owner.largest_bytes = owner.largest_bytes.max(allocation.bytes);
            if !holder.path.is_empty() && (owner.path.is_empty() || allocation.bytes >= owner.largest_bytes) {
                owner.path.clone_from(&holder.path);
                owner.complete = holder.complete;
            }
        }
        let whole = sums.iter().filter(|((class, books), _)| {
            *books == Books::Direct || matches!(class, Class::Cached | Class::InFlight | Class::Foreign)
        });
        account.whole_bytes = whole.map(|(_, sum)| sum.bytes).sum();
        for class in Class::ALL {
            for books in [Books::Direct, Books::Mapped, Books::None] {
                let sum = sums.get(&(class, books)).copied();
                account.lines.extend(sum.map(|sum| Line { class, books, sum }));
            }
        }
        let used =
            account.direct.counted.map_or(account.direct.found.capacity_bytes, |pool| pool.capacity_bytes);
        account.left_bytes = account.limit_bytes.map(|limit| limit.saturating_sub(used));
        account.owners = owners.into_values().collect();
        account.owners.sort_by(|one, other| {
            (other.sum.bytes, &one.name, one.class).cmp(&(one.sum.bytes, &other.name, other.class))
        });
        let largest = heap
            .allocations
            .iter()
            .enumerate()
            .filter(|(_, allocation)| !matches!(Class::of(allocation), Class::Mapped | Class::Image));
        account.largest = largest.map(|(index, _)| index).collect();
        account.largest.sort_by_key(|index| {
            (std::cmp::Reverse(heap.allocations.get(*index).map_or(0, |allocation| allocation.bytes)), *index)
        });
        (account.threads, account.groups) = attribution::attribute(heap, account.whole_bytes);
        account.conclusions = conclusions::conclude(heap, &account);
        account
    }

    /// Sums the native allocations of the category `class` over all JVM pools.
    pub fn sum(&self, class: Class) -> Sum {
        let mut sum = Sum::default();
        for line in self.lines.iter().filter(|line| line.class == class) {
            sum.bytes += line.sum.bytes;
            sum.capacity_bytes += line.sum.capacity_bytes;
            sum.count += line.sum.count;
        }
        sum
    }
}
