//! The topic that a benchmark uses, and the start and end offsets of its partitions.

use weir_client::{
    Admin, ClientConfig, ErrorCode, IsolationLevel, NewTopic, OffsetSpec, PartitionDescription,
    TopicPartition,
};

/// The existing topic that a benchmark produces to or fetches from.
pub(super) struct Target {
    pub(super) admin: Admin,
    topic: String,
    pub(super) partitions: Vec<PartitionDescription>,
}

impl Target {
    /// Looks up the benchmark's topic. A missing topic is created with `create` partitions if that is given, and is an error
    /// otherwise.
    pub(super) async fn open(
        client: &ClientConfig,
        topic: &str,
        create: Option<i32>,
    ) -> Result<Self, String> {
        let admin = Admin::connect(client.clone()).await.map_err(|error| error.to_string())?;
        let mut described = admin.describe_topic(topic).await;
        if described.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))
        {
            let partitions = create.ok_or_else(|| format!("topic {topic} does not exist"))?;
            described = match admin.create_topic(NewTopic::new(topic).partitions(partitions)).await {
                Err(error) if error.code() != Some(ErrorCode::TOPIC_ALREADY_EXISTS) => Err(error),
                _ => admin.describe_topic(topic).await,
            };
        }
        let partitions = described.map_err(|error| error.to_string())?.partitions;
        Ok(Self { admin, topic: topic.to_owned(), partitions })
    }

    /// Looks up one offset for each of `partitions`, in their order, waiting until they have leaders.
    pub(super) async fn offsets(&self, spec: OffsetSpec) -> Result<Vec<i64>, String> {
        let wanted: Vec<_> = self
            .partitions
            .iter()
            .map(|each| (TopicPartition::new(&*self.topic, each.partition), spec))
            .collect();
        let listed = self.admin.list_offsets(&wanted, IsolationLevel::ReadUncommitted).await;
        let listed = listed.map_err(|error| error.to_string())?;
        let offset =
            |id| listed.get(id).map(|found| found.offset).ok_or_else(|| format!("{id} has no offsets"));
        wanted.iter().map(|(id, _)| offset(id)).collect()
    }
}
