//! Copies of a metric that every request writes, so that few threads share each cache line. A reader adds the copies up.

use super::counter::Counter;

/// A power of two of copies of `T`.
#[derive(Debug)]
pub(crate) struct Sharded<T>(Box<[Aligned<T>]>);

#[derive(Debug, Default)]
#[repr(align(64))]
struct Aligned<T>(T);

impl<T: Default> Default for Sharded<T> {
    fn default() -> Self {
        Self::new(1)
    }
}

impl<T: Default> Sharded<T> {
    pub(crate) fn new(count: usize) -> Self {
        Self((0..count.next_power_of_two()).map(|_| Aligned::default()).collect())
    }

    /// The copy that the current thread writes.
    #[inline]
    pub(crate) fn own(&self) -> &T {
        match &*self.0 {
            [only] => &only.0,
            all => &all[weir_budget::own_shard(all.len())].0,
        }
    }

    pub(crate) fn sum(&self, of: impl Fn(&T) -> u64) -> u64 {
        self.0.iter().map(|it| of(&it.0)).sum()
    }
}

impl Sharded<Counter> {
    pub(crate) fn inc(&self) {
        self.own().inc();
    }

    pub(crate) fn get(&self) -> u64 {
        self.sum(Counter::get)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_counts_of_all_threads_are_added() {
        let counter = Sharded::<Counter>::new(3);
        std::thread::scope(|scope| {
            for _ in 0..32 {
                scope.spawn(|| (0..100).for_each(|_| counter.inc()));
            }
        });
        assert_eq!(counter.get(), 3200);
        assert!(counter.sum(|it| u64::from(it.get() > 0)) > 1, "all threads wrote one copy");
    }
}
