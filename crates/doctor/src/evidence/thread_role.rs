//! What a broker's thread does, from its name or from a stack that it left in a log.

use std::fmt;

use crate::language::{Text, text};

/// The part of a broker that a thread belongs to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ThreadRole {
    /// A network thread (`kafka.network.Processor`).
    Network,
    /// A request handler.
    RequestHandler,
    /// A replica fetcher.
    ReplicaFetcher,
    /// A remote log reader thread, which reads from tiered storage.
    RemoteLogReader,
    /// A log cleaner.
    LogCleaner,
    /// The thread that runs the KRaft protocol.
    Raft,
    /// The thread has another role, or its role is unknown.
    Other,
}

impl fmt::Display for ThreadRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.label().en)
    }
}

impl ThreadRole {
    /// The role's name in a report.
    pub fn label(&self) -> Text {
        match self {
            Self::Network => text!("network threads", "网络线程"),
            Self::RequestHandler => text!("request handlers", "请求处理线程"),
            Self::ReplicaFetcher => text!("replica fetchers", "副本拉取线程"),
            Self::RemoteLogReader => text!("remote-log readers", "远程日志读取线程"),
            Self::LogCleaner => text!("log cleaners", "日志清理线程"),
            Self::Raft => text!("KRaft", "KRaft 线程"),
            Self::Other => text!("other threads", "其他线程"),
        }
    }

    /// The name of `count` such threads.
    pub(crate) fn counted(&self, count: u64) -> Text {
        let Text { en, zh } = self.label();
        Text { en: en.strip_suffix('s').filter(|_| count == 1).unwrap_or(&en).to_owned(), zh }
    }

    /// The broker's settings for the number of these threads and for the size of their transfers.
    pub(crate) fn settings(&self) -> Option<[&'static str; 2]> {
        Some(match self {
            Self::Network => ["num.network.threads", "socket.request.max.bytes"],
            Self::RequestHandler => ["num.io.threads", "message.max.bytes"],
            Self::ReplicaFetcher => ["num.replica.fetchers", "replica.fetch.response.max.bytes"],
            Self::RemoteLogReader => ["remote.log.reader.threads", "fetch.max.bytes"],
            Self::LogCleaner => ["log.cleaner.threads", "log.cleaner.io.buffer.size"],
            Self::Raft | Self::Other => return None,
        })
    }

    /// The role that a stack frame or a logger's name indicates.
    pub(crate) fn of_frame(frame: &str) -> Option<Self> {
        [
            ("kafka.network.Processor", Self::Network),
            ("Processor got uncaught exception", Self::Network),
            ("kafka.server.KafkaApis", Self::RequestHandler),
            ("kafka.network.SocketServer", Self::Network),
            ("kafka.server.KafkaRequestHandler", Self::RequestHandler),
            ("ReplicaFetcherThread", Self::ReplicaFetcher),
            ("AbstractFetcherThread", Self::ReplicaFetcher),
            ("RemoteLogReader", Self::RemoteLogReader),
            ("kafka.log.LogCleaner", Self::LogCleaner),
            ("storage.internals.log.LogCleaner", Self::LogCleaner),
            ("KafkaRaftClient", Self::Raft),
        ]
        .into_iter()
        .find(|(part, _)| frame.contains(part))
        .map(|(_, role)| role)
    }

    /// The role of a thread by its name.
    pub fn of_name(name: &str) -> Self {
        [
            ("kafka-network-thread", Self::Network),
            ("kafka-request-handler", Self::RequestHandler),
            ("ReplicaFetcherThread", Self::ReplicaFetcher),
            ("remote-log-reader", Self::RemoteLogReader),
            ("kafka-log-cleaner-thread", Self::LogCleaner),
            ("raft-io-thread", Self::Raft),
        ]
        .into_iter()
        .find(|(part, _)| name.contains(part))
        .map_or(Self::Other, |(_, role)| role)
    }
}
