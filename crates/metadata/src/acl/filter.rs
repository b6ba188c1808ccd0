//! The filter of DescribeAcls and DeleteAcls.

use weir_protocol::messages::{AccessControlEntryRecord, DeleteAclsFilter, DescribeAclsRequest, ErrorCode};

use super::{WILDCARD, code};
use crate::controller::ApiError;

/// Selects ACLs. A null string, and the code ANY, match everything.
#[derive(Clone, Copy, Debug)]
pub struct AclFilter<'a> {
    resource_type: i8,
    resource_name: Option<&'a str>,
    pattern_type: i8,
    pub(super) principal: Option<&'a str>,
    host: Option<&'a str>,
    operation: i8,
    permission_type: i8,
}

macro_rules! filter_from {
    ($($message:ty),*) => {$(
        impl<'a> From<&'a $message> for AclFilter<'a> {
            fn from(filter: &'a $message) -> Self {
                AclFilter {
                    resource_type: filter.resource_type_filter,
                    resource_name: filter.resource_name_filter.as_deref(),
                    pattern_type: filter.pattern_type_filter,
                    principal: filter.principal_filter.as_deref(),
                    host: filter.host_filter.as_deref(),
                    operation: filter.operation,
                    permission_type: filter.permission_type,
                }
            }
        }
    )*};
}

filter_from!(DescribeAclsRequest, DeleteAclsFilter);

impl<'a> AclFilter<'a> {
    /// Checks the filter's resource type, pattern type, operation and permission codes.
    ///
    /// # Errors
    /// INVALID_REQUEST for a code that Kafka does not define.
    pub fn validate(&self) -> Result<(), ApiError> {
        let known = |value: i8, last: i8| (code::ANY..=last).contains(&value);
        if !known(self.resource_type, code::LAST_RESOURCE_TYPE) || !known(self.pattern_type, code::PREFIXED) {
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Unknown patternFilter."));
        }
        if !known(self.operation, code::LAST_OPERATION) || !known(self.permission_type, code::ALLOW) {
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, "Unknown entryFilter."));
        }
        Ok(())
    }

    /// The resource name that all selected ACLs have, if there is one.
    pub(super) fn exact_name(&self) -> Option<&'a str> {
        self.resource_name.filter(|_| self.pattern_type != code::MATCH)
    }

    /// Whether the filter selects `acl`.
    pub(super) fn matches(&self, acl: &AccessControlEntryRecord) -> bool {
        let same_code = |wanted: i8, value: i8| wanted == code::ANY || wanted == value;
        let same_text = |wanted: Option<&str>, value: &str| wanted.is_none_or(|wanted| wanted == value);
        let name = acl.resource_name.as_str();
        let same_pattern = match (self.pattern_type, self.resource_name) {
            (code::MATCH, None) => true,
            (code::MATCH, Some(wanted)) if acl.pattern_type == code::PREFIXED => wanted.starts_with(name),
            (code::MATCH, Some(wanted)) => name == wanted || name == WILDCARD,
            (pattern_type, wanted) => same_code(pattern_type, acl.pattern_type) && same_text(wanted, name),
        };
        same_pattern
            && same_code(self.resource_type, acl.resource_type)
            && same_text(self.principal, &acl.principal)
            && same_text(self.host, &acl.host)
            && same_code(self.operation, acl.operation)
            && same_code(self.permission_type, acl.permission_type)
    }
}
