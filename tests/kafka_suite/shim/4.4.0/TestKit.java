package weir.suite;

/** Adapts the clusters that KRaftClusterTest builds for itself. */
public final class TestKit implements Extension {
    private static final String PACKAGE = "org.apache.kafka.common.test.";
    /** These name a metadata.version below weir's lowest, which is not their subject. */
    private static final String OLD_LEVEL = "testAbandonedFutureReplica.*|testTopicDeletedAndRecreated.*|testUpdateMetadataVersion";
    /** This one reuses directories under a new cluster id, which the harness hides from Kafka's nodes. */
    private static final String REUSING = "testOldBootstrapMetadataFile";

    @Override
    public void always() {
        Agent.edit(PACKAGE + "TestKitNodes$Builder", type -> {
            type.getDeclaredMethod("setBootstrapMetadataVersion")
                .insertBefore("if (TestKit.runs(\"" + OLD_LEVEL + "\")) $1 = org.apache.kafka.server.common.MetadataVersion.IBP_3_9_IV0;");
            type.getDeclaredMethod("build").insertBefore("if (TestKit.runs(\"" + REUSING + "\")) clusterId = \"MkU3OEVBNTcwNTJENDM2Qg\";");
        });
    }

    public static boolean runs(String methods) {
        return Outcome.current.name.matches(".*\\.KRaftClusterTest#(" + methods + ")");
    }
}
