//! The memory of decoders, counted by the allocator.

mod messages;
mod records;

use std::alloc::System;

use weir_budget::CountingAllocator;
use weir_testkit::WithoutHarness;

#[global_allocator]
static ALLOCATOR: WithoutHarness<CountingAllocator<System>> = WithoutHarness(CountingAllocator::new(System));
