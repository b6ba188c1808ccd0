//! One libFuzzer target for the fuzz entries of all library crates. `WEIR_FUZZ_ENTRY` selects one by its path.

#![no_main]

use std::sync::LazyLock;

macro_rules! entries {
    ($($entry:path,)*) => {
        static ENTRY: LazyLock<fn(&[u8])> = LazyLock::new(|| match std::env::var("WEIR_FUZZ_ENTRY").as_deref() {
            $(Ok(stringify!($entry)) => $entry,)*
            other => panic!("WEIR_FUZZ_ENTRY names no entry: {other:?}"),
        });
    };
}

entries! {
    weir_broker::fuzz::fuzz_snapshot,
    weir_broker::fuzz::fuzz_quorum_state,
    weir_broker::fuzz::fuzz_metadata_fetch,
    weir_broker::fuzz::fuzz_oversized_request,
    weir_client::fuzz::fuzz_batch,
    weir_client::fuzz::fuzz_fetch_response,
    weir_client::fuzz::fuzz_group_protocol,
    weir_client::fuzz::fuzz_properties,
    weir_coordinator::fuzz::fuzz_replay,
    weir_coordinator::fuzz::fuzz_subscription,
    weir_coordinator::fuzz::fuzz_transaction_replay,
    weir_coordinator::fuzz::fuzz_share_replay,
    weir_coordinator::fuzz::fuzz_topic_pattern,
    weir_doctor::fuzz::fuzz_vm_flags,
    weir_doctor::fuzz::fuzz_vm_command_line,
    weir_doctor::fuzz::fuzz_vm_version,
    weir_doctor::fuzz::fuzz_system_properties,
    weir_doctor::fuzz::fuzz_native_memory,
    weir_doctor::fuzz::fuzz_class_histogram,
    weir_doctor::fuzz::fuzz_heap_info,
    weir_doctor::fuzz::fuzz_thread_print,
    weir_doctor::fuzz::fuzz_kernel,
    weir_doctor::fuzz::fuzz_prometheus,
    weir_doctor::fuzz::fuzz_jmx,
    weir_doctor::fuzz::fuzz_server_properties,
    weir_doctor::fuzz::fuzz_broker_log,
    weir_doctor::fuzz::fuzz_gc_log,
    weir_doctor::fuzz::fuzz_heap_dump,
    weir_doctor::fuzz::fuzz_bundle,
    weir_metadata::fuzz::fuzz_metadata_record,
    weir_metadata::fuzz::fuzz_metadata_replay,
    weir_metadata::fuzz::fuzz_properties,
    weir_net::sasl::fuzz::fuzz_sasl_configuration,
    weir_net::sasl::fuzz::fuzz_sasl_messages,
    weir_net::tls::fuzz::fuzz_mapping_rules,
    weir_net::tls::fuzz::fuzz_records,
    weir_net::tls::fuzz::fuzz_store,
    weir_protocol::fuzz::fuzz_message,
    weir_protocol::fuzz::fuzz_record_frame,
    weir_protocol::fuzz::fuzz_reader,
    weir_protocol::fuzz::fuzz_uuid_text,
    weir_protocol::records::fuzz::fuzz_record_batch,
    weir_protocol::records::fuzz::fuzz_control_record,
    weir_rpc::fuzz::fuzz_fetch_stream,
    weir_tier::store::fuzz_store_config,
    weir_storage::fuzz::fuzz_offset_index,
    weir_storage::fuzz::fuzz_cleaner_records,
    weir_storage::fuzz::fuzz_time_index,
    weir_storage::fuzz::fuzz_transaction_index,
    weir_storage::fuzz::fuzz_producer_snapshot,
    weir_storage::fuzz::fuzz_offset_checkpoint,
    weir_storage::fuzz::fuzz_leader_epochs,
    weir_storage::fuzz::fuzz_meta_properties,
    weir_storage::fuzz::fuzz_partition_metadata,
    weir_storage::fuzz::fuzz_log_summary,
    weir_storage::fuzz::fuzz_small,
    weir_storage::fuzz::fuzz_partition_directory,
    weir_tier::store::fuzz_hadoop_configuration,
    weir_tier::fuzz::fuzz_metadata_record,
    weir_tier::fuzz::fuzz_remote_segment,
    weir_jvm::fuzz_child_response,
    weir_jvm::fuzz_option_file,
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| ENTRY(data));
