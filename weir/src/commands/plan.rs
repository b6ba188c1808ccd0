//! `weir plan`: prints a server's memory plan without starting it; with `--jvm`, that of a JVM broker.

use std::process::ExitCode;

use clap::Args;

use super::plan_jvm::{self, JvmArguments};
use crate::properties::PropertyArguments;

/// Arguments of `weir plan`.
#[derive(Debug, Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    properties: PropertyArguments,
    #[command(flatten)]
    jvm: JvmArguments,
    /// Check, read-only, whether weir can replace the Kafka node with these properties; exit code 3 if it cannot
    #[arg(long, conflicts_with = "jvm")]
    takeover: bool,
    /// With --takeover: if the node is stopped, also load its storage plug-in and read one segment from the remote store
    #[arg(long, requires = "takeover")]
    try_plugin: bool,
    /// With --try-plugin: do so even while the node runs. A plug-in that starts may empty its cache, so give it other paths with --override
    #[arg(long, requires = "try_plugin")]
    while_running: bool,
    /// Choose memory.budget.bytes for a container with this memory limit, such as 2GiB, which includes the page cache
    #[arg(long, value_name = "SIZE", value_parser = size, conflicts_with_all = ["jvm", "takeover"])]
    container_limit: Option<u64>,
    /// Output format
    #[arg(long, default_value = "text", value_parser = ["text", "json"])]
    format: String,
}

pub(super) fn size(text: &str) -> Result<u64, &'static str> {
    weir_budget::parse_size(text).ok_or("write a whole number of bytes, or of MiB or GiB, such as 1536MiB")
}

/// Prints the plan.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode, String> {
    if arguments.jvm.jvm {
        return plan_jvm::run(&arguments.jvm, &arguments.properties, arguments.format == "json");
    }
    plan_server(arguments)
}

#[cfg(not(feature = "broker"))]
fn plan_server(_: &Arguments) -> Result<ExitCode, String> {
    Err("this binary was built without the broker; only `weir plan --jvm` is available".to_owned())
}

#[cfg(feature = "broker")]
fn plan_server(arguments: &Arguments) -> Result<ExitCode, String> {
    use std::io::Write;

    use weir_metadata::properties::NoteLevel;

    use super::print;

    if arguments.takeover {
        return super::plan_takeover::run(
            &arguments.properties,
            arguments.try_plugin,
            arguments.while_running,
            arguments.format == "json",
        );
    }
    let (loaded, environment) = arguments.properties.load()?;
    super::warn_of(environment.iter().chain(loaded.notes.iter().filter(|it| it.level == NoteLevel::Warning)));
    for warning in weir_broker::check_tls(&loaded.config)? {
        let _ = writeln!(std::io::stderr(), "weir: {}", crate::harmless(&warning));
    }
    weir_broker::check_remote_store(&loaded.config).map_err(|error| error.to_string())?;
    let layout = plan_at_startup(&loaded.config, arguments.container_limit)?;
    print(&match arguments.format.as_str() {
        "json" => format!("{:#}\n", json(&layout, &loaded.config)),
        _ => format!(
            "{}\n{}\nDurability: {}.\n\n{}",
            layout.plan,
            concurrency_table(&layout),
            weir_broker::durability(&loaded.config),
            container_advice(&layout, arguments.container_limit)
        ),
    })?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(feature = "broker")]
fn json(
    layout: &weir_broker::plan::Layout,
    config: &weir_metadata::properties::BrokerConfig,
) -> serde_json::Value {
    let terms: Vec<_> = layout
        .plan
        .terms
        .iter()
        .map(|term| {
            serde_json::json!({
                "name": term.name, "bytes": term.bytes, "reason": term.reason, "property": term.property,
            })
        })
        .collect();
    let uses = layout.uses().map(|it| serde_json::json!({ "name": it.name, "reserve_bytes": it.reserve_bytes, "limit_bytes": it.limit_bytes }));
    let children = layout.children.iter().map(|it| {
        serde_json::json!({
            "name": it.name, "bytes": it.bytes, "heap_bytes": it.heap_bytes, "property": it.property,
        })
    });
    let concurrency = layout.concurrency_limits().map(|it| {
            serde_json::json!({
                "name": it.name, "value": it.value, "wanted": it.wanted, "description": it.description, "property": it.property,
            })
        });
    let counts = &layout.counts;
    serde_json::json!({
        "limit_bytes": layout.plan.limit,
        "sum_bytes": layout.plan.sum(),
        "pool_bytes": layout.pool_bytes,
        "socket_buffer_bytes": layout.socket_buffer_bytes,
        "container_bytes": layout.container_bytes(),
        "available_bytes": weir_broker::memory_limit_bytes(),
        "page_cache_bytes": layout.page_cache_bytes(),
        "pause_bytes": layout.pause_bytes(),
        "pause_connection_bytes": layout.pause_connection_bytes(),
        "recommended_container_bytes": recommended_bytes(layout),
        "flush_messages": config.topic_defaults().flush_messages,
        "durability": weir_broker::durability(config),
        "terms": terms,
        "children": children.collect::<Vec<_>>(),
        "uses": uses.collect::<Vec<_>>(),
        "concurrency": concurrency.collect::<Vec<_>>(),
        "concurrency_budget_bytes": layout.budget_for_concurrency(),
        "counts": {
            "connections": counts.connections,
            "partitions": counts.partitions,
            "segments": counts.segments,
            "metadata_bytes": counts.metadata_bytes,
            "producer_ids": counts.producer_ids,
            "session_partitions": counts.session_partitions,
            "waiting_requests": counts.waiting_requests,
            "open_files": counts.open_files,
        },
    })
}

/// The container limit that also covers the page cache, and so what a pause queues.
#[cfg(feature = "broker")]
fn recommended_bytes(layout: &weir_broker::plan::Layout) -> u64 {
    layout.container_bytes().saturating_add(layout.page_cache_bytes())
}

#[cfg(feature = "broker")]
fn container_advice(layout: &weir_broker::plan::Layout, container_limit: Option<u64>) -> String {
    let mib = |bytes: u64| bytes.div_ceil(1 << 20);
    let mut text = format!(
        "Container limit: at least {} MiB, including {} MiB of kernel socket buffers [socket.buffers.max.bytes].\n",
        mib(layout.container_bytes()),
        mib(layout.socket_buffer_bytes)
    );
    for child in &layout.children {
        text += &format!(
            "It also includes {} MiB for the JVM of {}, whose caches must fit in a heap of {} MiB [{}].\n",
            mib(child.bytes),
            child.description,
            mib(child.heap_bytes),
            child.property
        );
    }
    text += &format!(
        "Socket buffers are limited once they hold half of their total. The other half is the margin for bursts.\n\
         Page cache: add {} MiB to that limit, or 30 s of peak writes if that is more. Without it, consumers and\n\
         followers read from the disk even when they are caught up, and producers wait for write-back.\n\
         Pauses: while the broker is stopped or gets no CPU time, its sockets queue what clients send, up to {} KiB for\n\
         each connection [socket.receive.buffer.bytes]. The kernel takes that memory from the page cache.\n\
         Recommended container limit: {} MiB. It covers the page cache, and a pause that queues {} MiB more.\n",
        mib(layout.page_cache_bytes()),
        layout.pause_connection_bytes().div_ceil(1 << 10),
        mib(recommended_bytes(layout)),
        mib(layout.pause_bytes())
    );
    if let Some(bytes) = container_limit {
        text += &format!(
            "For a container limit of {} MiB, set memory.budget.bytes={}MiB. That leaves {} MiB for the page cache and pauses.\n",
            bytes >> 20,
            mib(layout.plan.limit),
            bytes.saturating_sub(layout.container_bytes()) >> 20
        );
    }
    text
}

#[cfg(feature = "broker")]
fn concurrency_table(layout: &weir_broker::plan::Layout) -> String {
    let mut text = "At a time:\n".to_owned();
    for it in layout.concurrency_limits() {
        let count = if it.value < it.wanted {
            format!("{} of {}", it.value, it.wanted)
        } else {
            it.value.to_string()
        };
        text += &format!("{count:>14}  {:<16} {} [{}]\n", it.name, it.description, it.property);
    }
    if let Some(bytes) = layout.budget_for_concurrency() {
        text += &format!(
            "The budget leaves cores, disks or configured threads unused. To use them all, start with memory.budget.bytes={}MiB.\n",
            bytes >> 20
        );
    }
    text
}

/// The plan with which a server would start, given the memory limit and the log directories. Warnings go to standard error.
#[cfg(feature = "broker")]
fn plan_at_startup(
    config: &weir_metadata::properties::BrokerConfig,
    container_limit: Option<u64>,
) -> Result<weir_broker::plan::Layout, String> {
    use std::io::Write;

    use weir_metadata::properties::NoteLevel;

    let weir_broker::BudgetFit { config, note, .. } = weir_broker::fit_budget(config, container_limit, 0)?;
    if container_limit.is_some() {
        let refusal = note.filter(|it| it.level == NoteLevel::Warning);
        return refusal.map_or_else(
            || weir_broker::plan_of(&config).map_err(|error| error.to_string()),
            |it| Err(it.text),
        );
    }
    super::warn_of(&note);
    let layout = weir_broker::startup_plan(&config).map_err(|error| error.to_string())?;
    let raised = (layout.plan.limit > config.memory_budget_bytes())
        .then(|| "memory.budget.bytes: a dynamic config has raised this node's budget".to_owned());
    for warning in raised.into_iter().chain(weir_broker::check_memory_limit(&layout)) {
        let _ = writeln!(std::io::stderr(), "weir: {warning}");
    }
    Ok(layout)
}
