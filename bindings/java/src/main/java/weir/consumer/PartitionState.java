package weir.consumer;

import org.apache.kafka.common.TopicPartition;

/** An assigned partition at one instant. An unknown number is -1. */
final class PartitionState {
    final TopicPartition partition;
    final long position;
    final long lag;
    final long lead;
    final int preferredReplica;
    final boolean isPaused;

    PartitionState(Input in) {
        partition = in.partition();
        position = in.int64();
        lag = in.int64();
        lead = in.int64();
        preferredReplica = in.int32();
        isPaused = in.flag();
    }
}
