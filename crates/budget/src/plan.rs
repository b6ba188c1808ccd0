//! The memory plan: lists every part (term) of the process's memory bound with its calculation, and checks the sum against
//! the limit.

use std::fmt;

/// One term in the sum that bounds the process's memory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Term {
    /// The name of the budget or fixed allocation that this term of the memory plan stands for.
    pub name: &'static str,
    /// The most bytes that this term of the memory plan may use.
    pub bytes: u64,
    /// How the size of this term of the memory plan is calculated, such as `"10000 connections × 2560 B"`.
    pub reason: String,
    /// The configuration property that changes this term of the memory plan.
    pub property: &'static str,
}

/// All terms of a process's memory bound. The plan is printed at startup and checked before anything is allocated.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The terms that add up to the memory bound, in the order in which they are printed.
    pub terms: Vec<Term>,
    /// The memory limit in bytes, which the sum of the plan's terms must not exceed.
    pub limit: u64,
}

/// The error for a memory plan whose terms add up to more than the memory limit.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the plan needs {needed} bytes and memory.budget.bytes is {limit}: raise it to {enough}{} \
     ({name} takes {bytes}: {reason})",
    alternative(.property)
)]
pub struct PlanError {
    /// The sum of all terms of the memory plan, in bytes.
    pub needed: u64,
    /// The memory limit in bytes that the plan exceeds.
    pub limit: u64,
    /// A memory limit in bytes that is large enough for the memory plan. [`Plan::check`] sets it to the plan's sum; a caller
    /// whose plan grows with the limit must raise this value.
    pub enough: u64,
    /// The name of the memory plan's largest term that a configuration property can lower.
    pub name: &'static str,
    /// The size in bytes of the memory plan's largest configurable term.
    pub bytes: u64,
    /// How the memory plan's largest configurable term is calculated.
    pub reason: String,
    /// The configuration property that lowers the memory plan's largest configurable term.
    pub property: &'static str,
}

/// Returns the part of the error message that advises lowering `property`. It is empty for `memory.budget.bytes`, because
/// that property is the exceeded limit itself.
fn alternative(property: &str) -> String {
    if property == "memory.budget.bytes" { String::new() } else { format!(", or lower {property}") }
}

impl Plan {
    /// An empty plan for `limit` bytes.
    pub fn new(limit: u64) -> Self {
        Plan { terms: Vec::new(), limit }
    }

    /// Adds a term to the memory plan.
    pub fn add(&mut self, name: &'static str, bytes: u64, reason: String, property: &'static str) {
        self.terms.push(Term { name, bytes, reason, property });
    }

    /// Sum of all terms in bytes.
    pub fn sum(&self) -> u64 {
        self.terms.iter().map(|term| term.bytes).sum()
    }

    /// Fails when the plan's total exceeds the memory limit. The error names the configuration property of the largest term.
    pub fn check(&self) -> Result<(), PlanError> {
        let needed = self.sum();
        if needed <= self.limit {
            return Ok(());
        }
        let largest = self.terms.iter().max_by_key(|term| term.bytes);
        Err(PlanError {
            needed,
            limit: self.limit,
            enough: needed,
            name: largest.map_or("", |term| term.name),
            bytes: largest.map_or(0, |term| term.bytes),
            reason: largest.map_or(String::new(), |term| term.reason.clone()),
            property: largest.map_or("memory.budget.bytes", |term| term.property),
        })
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes as f64 / (1 << 20) as f64;
        for term in &self.terms {
            writeln!(
                f,
                "{:>10.2} MiB  {:<12} {} [{}]",
                mib(term.bytes),
                term.name,
                term.reason,
                term.property
            )?;
        }
        writeln!(f, "{:>10.2} MiB  {:<12} of {:.2} MiB", mib(self.sum()), "sum", mib(self.limit))
    }
}
