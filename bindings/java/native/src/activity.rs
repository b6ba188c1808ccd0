//! The operations behind Java's `TrafficMetrics`, which read the measurements of connections and requests.

use weir_bridge::{Activity, Measure, Subject};

use crate::wire::{Reader, Writer};

/// The connection and request statistics that Java can ask for, in the order of its enum `TrafficMetrics.Measure`.
const MEASURES: [Measure; 21] = [
    Measure::Connect,
    Measure::Close,
    Measure::Authentication,
    Measure::FailedAuthentication,
    Measure::Reauthentication,
    Measure::FailedReauthentication,
    Measure::Request,
    Measure::Response,
    Measure::Transfer,
    Measure::Io,
    Measure::IoWait,
    Measure::Fetch,
    Measure::FetchBytes,
    Measure::FetchRecords,
    Measure::Throttle,
    Measure::HeartbeatSent,
    Measure::Heartbeat,
    Measure::Join,
    Measure::Sync,
    Measure::FailedRebalance,
    Measure::Commit,
];

pub(crate) fn run<'a>(activity: &Activity, args: &mut Reader<'_>, out: &'a mut Writer) -> &'a mut Writer {
    match args.str() {
        "enable" => {
            activity.enable(args.timeout(), args.i32() as u32);
            out
        }
        "nodes" => out.list(activity.nodes(), Writer::i32),
        "connections" => {
            let found = activity.connections();
            out.i32(found.open as i32).i32(found.ready as i32);
            out.list(found.ciphers, |out, ((suite, protocol), count)| {
                out.str(&suite).str(&protocol).i32(count as i32)
            })
        }
        subject => {
            let subject = match subject {
                "node" => Subject::Node(args.i32()),
                "topic" => Subject::Topic(args.str().into()),
                _ => Subject::Client,
            };
            let found = activity.statistics(&subject, MEASURES[args.i32() as usize]);
            for number in [found.total_count, found.total_sum, found.count, found.sum, found.max] {
                out.i64(number as i64);
            }
            out.i64(found.span.as_millis() as i64).i64(found.idle.map_or(-1, |idle| idle.as_secs() as i64))
        }
    }
}
