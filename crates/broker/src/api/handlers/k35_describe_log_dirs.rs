//! DescribeLogDirs: the log directories, the space on their disks, and the size of each partition's log.
//!
//! Method: the logs that are asked for are listed, by directory and name, under a lease of their number; the response is
//! encoded from the list topic by topic while it is sent. Sizes are those in memory; the space is asked of the file system.

use std::collections::BTreeSet;
use std::sync::Arc;

use weir_metadata::metadata_version::has_cordoned_log_dirs;
use weir_protocol::messages::k35_describe_log_dirs::{
    DescribableLogDirTopic, DescribeLogDirsPartition, DescribeLogDirsRequest,
};
use weir_protocol::messages::{ApiKey, ErrorCode};
use weir_protocol::wire::{
    EncodeError, Sink, put_array_len, put_bool, put_empty_tags, put_i32, put_i64, put_long_array, put_string,
};
use weir_storage::{Log, LogDir, PlannedMove, TopicPartition};

use crate::api::error::ConnectionError;
use crate::api::request::Request;
use crate::api::response::{Part, Response};
use crate::broker::Broker;
use crate::replica::errors::storage_code;

/// From this version on, the response has a top-level error code.
const FIRST_WITH_ERROR: i16 = 3;
/// From this version on the response has the disk space.
const FIRST_WITH_SPACE: i16 = 4;
/// From this version on the response shows whether a directory takes no new partitions.
const FIRST_WITH_CORDONED: i16 = 5;
/// The memory for describing one partition: list entries for its log and its future log, in the worst case each under a
/// topic of its own, and its name in the set of requested partitions.
const LOG_BYTES: usize = size_of::<Listed>()
    + 2 * (size_of::<Replica>() + size_of::<Piece>())
    + 3 * size_of::<(&str, i32)>()
    + size_of::<usize>();

pub(crate) async fn handle(mut request: Request) -> Result<Option<Response>, ConnectionError> {
    let asked = request.decode(DescribeLogDirsRequest::decode)?;
    let asked = request.share(asked);
    let mut leases = Vec::new();
    let logs = loop {
        let count = match &asked.topics {
            None => request.broker.replicas.logs.replica_count(),
            Some(topics) => topics.iter().map(|topic| topic.partitions.len()).sum(),
        };
        leases.push(request.lease_work_unless_small(count.saturating_mul(LOG_BYTES)).await?);
        // More logs may have been created during the wait for memory. If so, the listing fails and is tried again.
        if let Some(logs) = list(&request.broker, asked.topics.as_deref(), count) {
            break logs;
        }
    };
    drop(asked);
    let described = Described::of(&request.broker, logs, request.version);
    let pieces = described.pieces.len();
    let encode = move |part, w: &mut dyn Sink| {
        let _held_with_the_list = &leases;
        described.encode(part, w)
    };
    Ok(Some(request.respond_in_parts(pieces, 0, encode).await?))
}

/// A log, and its move if it has one.
type Listed = (Arc<Log>, Option<Arc<PlannedMove>>);

/// Lists the logs that DescribeLogDirs asks for. Returns `None` if their number exceeds `most`.
fn list(broker: &Broker, asked: Option<&[DescribableLogDirTopic]>, most: usize) -> Option<Vec<Listed>> {
    let Some(topics) = asked else { return broker.replicas.logs.replicas_at_most(most) };
    let names: BTreeSet<(&str, i32)> = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic.as_str(), *index)))
        .collect();
    let logs = names
        .into_iter()
        .filter_map(|(topic, index)| broker.replicas.logs.replica(&TopicPartition::new(topic, index)));
    Some(logs.collect())
}

/// One separately encoded part of a DescribeLogDirs response.
enum Piece {
    /// The response fields that precede the topic list of a log directory.
    Dir { place: usize, topics: usize },
    /// One topic of the response. It consists of `count` entries of the sorted list of logs, starting at index `first`.
    Topic { first: usize, count: usize },
    /// The fields that end a log directory's entry in the DescribeLogDirs response, after its list of topics.
    End { place: usize },
}

/// The state of a log directory at the time of the request.
struct Dir {
    path: String,
    /// The total and free bytes of the directory's file system. They are unknown while its disk does not respond.
    space: Result<Option<(u64, u64)>, ErrorCode>,
    is_cordoned: bool,
}

/// A replica in the response: a partition's log or, if `future` is set, its copy in the log directory that it is moving to.
struct Replica {
    log: Arc<Log>,
    future: Option<Arc<PlannedMove>>,
}

impl Replica {
    fn name(&self) -> &TopicPartition {
        self.log.topic_partition()
    }

    fn dir(&self) -> &Arc<LogDir> {
        self.future.as_ref().map_or(self.log.log_dir(), |planned| planned.target())
    }

    fn describe(&self) -> DescribeLogDirsPartition {
        let whole = self.log.size_bytes();
        let copied = self.future.as_ref().map_or(whole, |planned| planned.copied_bytes().min(whole));
        let offsets = (self.log.log_end_offset().get() - self.log.local_start_offset()).max(0);
        DescribeLogDirsPartition {
            partition_index: self.name().partition(),
            partition_size: signed(copied),
            // Only a future log, the copy of a replica that is moving, has a lag. A move copies files, not records, so the
            // lag is estimated from their sizes.
            offset_lag: (offsets as f64 * (whole - copied) as f64 / whole.max(1) as f64).ceil() as i64,
            is_future_key: self.future.is_some(),
            ..DescribeLogDirsPartition::default()
        }
    }
}

struct Described {
    version: i16,
    dirs: Vec<Dir>,
    /// The logs, sorted by directory, topic and partition.
    logs: Vec<Replica>,
    pieces: Vec<Piece>,
}

impl Described {
    fn of(broker: &Broker, current: Vec<Listed>, version: i16) -> Self {
        let places: Vec<&Arc<LogDir>> = broker.replicas.logs.partition_dirs().collect();
        let mut logs = Vec::with_capacity(current.len());
        for (log, future) in current {
            if future.is_some() {
                logs.push(Replica { log: Arc::clone(&log), future });
            }
            logs.push(Replica { log, future: None });
        }
        let place = |log: &Replica| places.iter().position(|dir| Arc::ptr_eq(dir, log.dir()));
        logs.sort_unstable_by(|a, b| (place(a), a.name()).cmp(&(place(b), b.name())));
        let has_cordons = has_cordoned_log_dirs(broker.image().features().metadata_version());
        let dirs: Vec<Dir> = places.iter().map(|dir| Dir::of(dir, has_cordons)).collect();
        let mut pieces = Vec::with_capacity(logs.len() + 2 * dirs.len());
        for (number, dir) in dirs.iter().enumerate() {
            let start = logs.partition_point(|log| place(log) < Some(number));
            let end = logs.partition_point(|log| place(log) <= Some(number));
            let here = logs.get(start..end).filter(|_| dir.space.is_ok()).unwrap_or_default();
            let head = pieces.len();
            pieces.push(Piece::Dir { place: number, topics: 0 });
            let mut first = start;
            for topic in here.chunk_by(|a, b| a.name().topic() == b.name().topic()) {
                pieces.push(Piece::Topic { first, count: topic.len() });
                first += topic.len();
            }
            let topics = pieces.len() - head - 1;
            pieces[head] = Piece::Dir { place: number, topics };
            pieces.push(Piece::End { place: number });
        }
        Described { version, dirs, logs, pieces }
    }

    fn encode(&self, part: Part, w: &mut dyn Sink) -> Result<(), EncodeError> {
        let version = self.version;
        let flexible = ApiKey::DescribeLogDirs.is_flexible(version);
        let index = match part {
            Part::Head => {
                put_i32(w, 0);
                if version >= FIRST_WITH_ERROR {
                    w.put_error(ErrorCode::NONE.0);
                }
                return put_array_len(w, flexible, Some(self.dirs.len()));
            }
            Part::Item(index) => index,
            Part::Tail => {
                if flexible {
                    put_empty_tags(w);
                }
                return Ok(());
            }
        };
        match self.pieces.get(index) {
            Some(Piece::Dir { place, topics }) => {
                let Some(dir) = self.dirs.get(*place) else { return Ok(()) };
                w.put_error(dir.space.err().unwrap_or(ErrorCode::NONE).0);
                put_string(w, flexible, &dir.path)?;
                put_array_len(w, flexible, Some(*topics))
            }
            Some(Piece::Topic { first, count }) => self.topic(*first, *count, w),
            Some(Piece::End { place }) => {
                let space = self.dirs.get(*place).and_then(|dir| dir.space.ok());
                if version >= FIRST_WITH_SPACE {
                    put_i64(w, space.flatten().map_or(-1, |(total, _)| signed(total)));
                    put_i64(w, space.flatten().map_or(-1, |(_, usable)| signed(usable)));
                }
                if version >= FIRST_WITH_CORDONED {
                    put_bool(w, space.is_some() && self.dirs.get(*place).is_some_and(|dir| dir.is_cordoned));
                }
                if flexible {
                    put_empty_tags(w);
                }
                Ok(())
            }
            None => Ok(()),
        }
    }

    fn topic(&self, first: usize, count: usize, w: &mut dyn Sink) -> Result<(), EncodeError> {
        let flexible = ApiKey::DescribeLogDirs.is_flexible(self.version);
        let logs = self.logs.get(first..first + count).unwrap_or_default();
        let Some(one) = logs.first() else { return Ok(()) };
        put_string(w, flexible, one.name().topic())?;
        put_long_array(w, flexible, logs, |w, log| log.describe().encode(w, self.version))?;
        if flexible {
            put_empty_tags(w);
        }
        Ok(())
    }
}

impl Dir {
    fn of(dir: &LogDir, has_cordons: bool) -> Self {
        let path = std::path::absolute(dir.path()).unwrap_or_else(|_| dir.path().to_path_buf());
        let space = match dir.is_online() {
            true if dir.is_hung() && !dir.is_timed_out() => Ok(None),
            true => dir.space_bytes().map(Some).map_err(|error| storage_code(&error)),
            false => Err(ErrorCode::KAFKA_STORAGE_ERROR),
        };
        Dir {
            path: path.to_string_lossy().into_owned(),
            space,
            is_cordoned: has_cordons && dir.is_cordoned(),
        }
    }
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
