//! Asks which operations the client's ACLs deny (KIP-430), so that a dry run can report them.

use weir_protocol::messages::{
    ConsumerGroupDescribeRequest, DescribeGroupsRequest, DescribeTransactionsRequest, ErrorCode,
    MetadataRequest,
};

use super::{AclOperation, Admin, entry, metadata_request};
use crate::{Error, Result};

/// Whether a broker has reported the authorized operations, and `operation` is not among them.
fn denies(authorized_operations: i32, operation: AclOperation) -> bool {
    authorized_operations != i32::MIN && authorized_operations & (1 << operation as i32) == 0
}

impl Admin {
    /// Those of `operations` that are denied on a topic. Before Kafka 2.3, none is known to be.
    #[doc(hidden)]
    pub async fn denied_on_topic(
        &self,
        name: &str,
        operations: &[AclOperation],
    ) -> Result<Vec<AclOperation>> {
        let context = &format!("checking the permissions on topic {name:?}");
        let request = |version| MetadataRequest {
            include_topic_authorized_operations: version >= 8,
            ..metadata_request(Some(&[name]))
        };
        let topic = entry(context, self.retry(context, || self.cluster.call_any(request)).await?.topics)?;
        let is_denied =
            |it: &AclOperation| topic.error_code.is_ok() && denies(topic.topic_authorized_operations, *it);
        Ok(operations.iter().copied().filter(is_denied).collect())
    }

    /// Whether `operation` is known to be denied on a group. Brokers report that only for a group that exists.
    #[doc(hidden)]
    pub async fn is_denied_on_group(&self, group_id: &str, operation: AclOperation) -> Result<bool> {
        let context = &format!("checking the permissions on group {group_id:?}");
        self.at_coordinator(group_id, context, |coordinator| async move {
            let classic = |version| DescribeGroupsRequest {
                groups: vec![group_id.to_owned()],
                include_authorized_operations: version >= 3,
                ..Default::default()
            };
            let group = entry(context, self.cluster.call(&coordinator, classic).await?.groups)?;
            if group.error_code.is_ok() {
                return Ok(denies(group.authorized_operations, operation));
            }
            let consumer = |_| ConsumerGroupDescribeRequest {
                group_ids: vec![group_id.to_owned()],
                include_authorized_operations: true,
                ..Default::default()
            };
            let group = match self.cluster.call(&coordinator, consumer).await {
                Err(Error::Unsupported(_)) => return Ok(false),
                response => entry(context, response?.groups)?,
            };
            Ok(group.error_code.is_ok() && denies(group.authorized_operations, operation))
        })
        .await
    }

    /// Whether the client may describe a transactional id for which no ACL of its own can exist. Otherwise, brokers silently
    /// leave ids out of [`Self::list_transactions`].
    #[doc(hidden)]
    pub async fn may_describe_any_transaction(&self) -> Result<bool> {
        const OPERATION: &str = "checking the permissions on transactional ids";
        let transactional_ids = vec![format!("{:032x}", fastrand::u128(..))];
        let request = &DescribeTransactionsRequest { transactional_ids, ..Default::default() };
        let response = self.retry(OPERATION, || self.cluster.call_any(|_| request.clone())).await?;
        let code = entry(OPERATION, response.transaction_states)?.error_code;
        Ok(code != ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    }
}
