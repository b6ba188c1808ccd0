//! Decodes each request of the Java side and calls the bridge.

use std::time::Duration;

use weir_bridge::{
    Answer, Consumer, Dialect, Leave, LogLevel, OAuthToken, OffsetSpec, Options, Result, Start, Step,
    Subscription,
};

use crate::responses;
use crate::sessions::{self, Session};
use crate::wire::{Reader, Writer};

/// `LATEST` and `EARLIEST` are special values in place of an offset or a timestamp, as in ListOffsets.
const LATEST: i64 = -1;
const EARLIEST: i64 = -2;

pub(crate) fn run(handle: i64, request: &[u8]) -> Result<Step<Writer>> {
    let args = &mut Reader(request);
    let mut out = Writer::default();
    match args.str() {
        "open" => {
            out.i64(sessions::open(crate::memory::open(options(args))?));
        }
        "free" => sessions::free(handle),
        // As in Kafka, a wakeup has no effect on a closed consumer.
        "wakeup" => sessions::get(handle).iter().for_each(|session| session.consumer.wakeup()),
        "forget" => sessions::get(handle)?.forget(args.i64()),
        "wait" => return sessions::get(handle)?.wait(args.i64(), args.timeout()),
        "wait_for_login" => {
            out.flag(sessions::get(handle)?.consumer.wait_for_login(args.timeout()));
        }
        name => {
            let session = sessions::get(handle)?;
            if let Some(number) = start(&session, name, args) {
                out = number;
            } else if !read(&session.consumer, name, args, &mut out)? {
                change(&session.consumer, name, args)?;
            }
        }
    }
    Ok(Step::Done(out))
}

fn options(args: &mut Reader<'_>) -> Options {
    let mut options = Options::new(Dialect::Java);
    options.properties = args.list(|args| (args.string(), args.string()));
    options.assignors = args.list(Reader::string);
    options.is_cooperative = args.flag();
    options.reports_auto_commits = args.flag();
    options.asks_for_tokens = args.flag();
    options.log_level = match args.str() {
        "Debug" => LogLevel::Debug,
        "Info" => LogLevel::Info,
        _ => LogLevel::Warn,
    };
    options
}

/// Starts an operation that runs in the background. Returns `None` for any other operation.
fn start(session: &Session, name: &str, args: &mut Reader<'_>) -> Option<Writer> {
    let consumer = &session.consumer;
    Some(match name {
        "commit" => session.start(consumer.commit(args.offsets(), args.timeout()), |out, ()| out),
        "position" => session.start(consumer.position(&args.partition(), args.timeout()), Writer::i64),
        "committed" => session
            .start(consumer.committed(&args.partitions(), args.timeout()), |out, found| out.offsets(&found)),
        "list_offsets" => {
            let wanted = args.list(|args| match (args.partition(), args.i64()) {
                (partition, LATEST) => (partition, OffsetSpec::Latest),
                (partition, EARLIEST) => (partition, OffsetSpec::Earliest),
                (partition, time_ms) => (partition, OffsetSpec::Timestamp(time_ms)),
            });
            session.start(consumer.list_offsets(&wanted, args.timeout()), |out, found| {
                out.list(found, |out, (partition, listed)| {
                    out.partition(&partition).i64(listed.offset);
                    out.i64(listed.timestamp_ms.unwrap_or(-1)).i32(listed.leader_epoch.unwrap_or(-1))
                })
            })
        }
        "cluster" => {
            let topics = args.flag().then(|| args.list(Reader::string));
            let request = consumer.cluster(topics.as_deref(), args.timeout());
            session.start(request, |out, cluster| responses::cluster(out, &cluster))
        }
        "unsubscribe" => session.start(consumer.unsubscribe(), |out, ()| out),
        "close" => {
            let leave = match args.str() {
                "LEAVE_GROUP" => Leave::Leave,
                "REMAIN_IN_GROUP" => Leave::Remain,
                _ => Leave::Default,
            };
            session.start(consumer.close(leave, args.timeout()), |out, ()| out)
        }
        _ => return None,
    })
}

/// Runs an operation that returns a value at once. Returns false for any other operation.
fn read(consumer: &Consumer, name: &str, args: &mut Reader<'_>, out: &mut Writer) -> Result<bool> {
    match name {
        "assignment" => out.partitions(&consumer.assignment()),
        "paused" => out.partitions(&consumer.paused()),
        "subscription" => out.list(consumer.subscription(), |out, topic| out.str(&topic)),
        "committable" => out.offsets(&consumer.committable()),
        "final_offsets" => out.offsets(&consumer.final_offsets()),
        "failures" => out.list(&consumer.failures(), responses::error),
        "partition" => responses::partition_state(out, &consumer.partition_state(&args.partition())?),
        "group_metadata" => {
            let group = consumer.group_metadata()?;
            out.str(&group.group_id).i32(group.generation_id);
            out.str(&group.member_id).nullable(group.group_instance_id.as_deref())
        }
        "next_commit" => match consumer.next_commit() {
            Some(event) => responses::event(out.flag(true), &event),
            None => out.flag(false),
        },
        "partitions" => {
            out.list(&consumer.metrics().partitions, |out, state| responses::partition_state(out, state))
        }
        "activity" => crate::activity::run(consumer.activity(), args, out),
        "pool" => responses::pool(out, &consumer.metrics().pool),
        _ => return Ok(false),
    };
    Ok(true)
}

/// Runs an operation that returns nothing.
fn change(consumer: &Consumer, name: &str, args: &mut Reader<'_>) -> Result<()> {
    match name {
        "subscribe" => consumer.subscribe(Subscription::Topics(args.list(Reader::string))),
        "subscribe_regex" => consumer.subscribe(Subscription::Regex(args.string())),
        "subscribe_matched" => consumer.subscribe(Subscription::Matched),
        "enforce_rebalance" => consumer.enforce_rebalance(args.str()),
        "assign" => consumer.assign(&args.list(|args| (args.partition(), Start::Keep))),
        "pause" => consumer.pause(&args.partitions()),
        "resume" => consumer.resume(&args.partitions()),
        "seek" => {
            let partition = args.partition();
            let start = match args.i64() {
                LATEST => Start::End,
                EARLIEST => Start::Beginning,
                offset => Start::Offset { offset, leader_epoch: args.epoch() },
            };
            consumer.seek(&partition, start)
        }
        "commit_async" => {
            let id = args.i64() as u64;
            consumer.commit_async(args.offsets(), Some(id))
        }
        "answer" => consumer.answer(args.i64() as u64, answer(args)),
        "token" => {
            consumer.set_token(Ok((token(args), Duration::from_millis(args.i64() as u64))));
            Ok(())
        }
        "ask_for_each_login" => {
            consumer.ask_for_each_login();
            Ok(())
        }
        "answer_login" => {
            consumer.answer_login(if args.flag() { Ok(token(args)) } else { Err(args.string()) });
            Ok(())
        }
        "no_token" => {
            consumer.set_token(Err(args.string()));
            Ok(())
        }
        _ => panic!("unknown operation {name:?}"),
    }
}

fn token(args: &mut Reader<'_>) -> OAuthToken {
    let token = OAuthToken::new(args.str());
    let extensions = args.list(|args| (args.str(), args.str())).into_iter();
    extensions.fold(token, |token, (name, value)| token.extension(name, value))
}

fn answer(args: &mut Reader<'_>) -> Answer {
    match args.str() {
        "done" => Answer::Done,
        "topics" => Answer::Topics(args.list(Reader::string)),
        "subscriptions" => Answer::Subscriptions(args.list(|args| args.bytes().to_vec())),
        "assignments" => Answer::Assignments(args.list(|args| (args.string(), args.bytes().to_vec()))),
        _ => Answer::Failed,
    }
}
