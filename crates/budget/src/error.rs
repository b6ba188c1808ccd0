//! Errors of a budget.

/// Why a lease or a child budget was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BudgetError {
    /// The request is larger than the whole budget: waiting cannot help.
    #[error("{bytes} bytes can never fit in budget {budget}, whose limit is {limit} bytes")]
    NeverFits {
        /// The name of the budget that is too small for the request.
        budget: String,
        /// The number of bytes that were requested from the budget.
        bytes: u64,
        /// The budget's limit in bytes.
        limit: u64,
    },
    /// The budget does not have the requested bytes free now.
    #[error("budget {budget} cannot provide {bytes} bytes: {used} of {limit} in use")]
    Exhausted {
        /// The budget's name.
        budget: String,
        /// The number of bytes that were requested from the budget.
        bytes: u64,
        /// The bytes of the budget that are already leased.
        used: u64,
        /// The budget's limit in bytes.
        limit: u64,
    },
    /// The limits of the child budgets would sum to more than their parent budget has.
    #[error(
        "budget {child} of {bytes} bytes does not fit in {parent}: {given} of {limit} bytes are already \
         assigned"
    )]
    OverCommitted {
        /// The name of the child budget that was refused.
        child: String,
        /// The limit in bytes of the child budget that was refused.
        bytes: u64,
        /// The name of the parent budget.
        parent: String,
        /// The bytes already assigned to the parent's other children.
        given: u64,
        /// The parent budget's limit in bytes.
        limit: u64,
    },
}

impl BudgetError {
    /// Whether the same request for memory can succeed later.
    pub fn is_retriable(&self) -> bool {
        matches!(self, BudgetError::Exhausted { .. })
    }
}
