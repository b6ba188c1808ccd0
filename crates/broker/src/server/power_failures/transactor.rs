//! A transactional producer that outlives the server, and checks that its transactions are atomic and durable.

use weir_coordinator::transaction::Producer;
use weir_storage::TopicPartition;

use super::TOPIC;
use super::process::{Died, Process};
use crate::replica::replay::{ReplayError, for_each_batch};

#[derive(Clone, Copy, Debug, Default)]
enum State {
    /// The producer needs InitProducerId, which aborts its open transaction.
    #[default]
    Uninitialized,
    Idle,
    /// The transaction that writes this value is open.
    Open(i64),
    /// EndTxn had no response.
    Ending {
        commits: bool,
    },
}

/// The only writer of one partition and of one group's offset.
#[derive(Debug, Default)]
pub(super) struct Transactor {
    index: i32,
    producer: Option<Producer>,
    state: State,
    /// The values of the transactions that the producer has decided to commit.
    pub(super) committed: Vec<i64>,
}

impl Transactor {
    pub(super) fn new(index: i32) -> Self {
        Transactor { index, ..Self::default() }
    }

    fn id(&self) -> String {
        format!("transactor-{}", self.index)
    }

    /// Sends the producer's next request, or repeats an EndTxn.
    pub(super) fn step(&mut self, process: &Process, value: i64, commits: bool) -> Result<(), Died> {
        match (self.state, self.producer) {
            (State::Uninitialized, _) | (_, None) => {
                let new = process.init_producer(&self.id())?;
                assert!(
                    self.producer.is_none_or(|old| old.id == new.id && old.epoch < new.epoch),
                    "{new:?} after {self:?}"
                );
                (self.producer, self.state) = (Some(new), State::Idle);
            }
            (State::Idle, Some(producer)) => {
                self.state = State::Uninitialized;
                process.begin_transaction(&self.id(), producer, self.index, value)?;
                self.state = State::Open(value);
            }
            (State::Open(value), _) => {
                self.committed.extend(commits.then_some(value));
                self.state = State::Ending { commits };
                self.step(process, value, commits)?;
            }
            (State::Ending { commits }, Some(producer)) => {
                self.producer = Some(process.end_transaction(&self.id(), producer, commits)?);
                self.state = State::Idle;
            }
        }
        Ok(())
    }

    /// Checks the transactions after a restart. Unless each record `is_synced`, they may be partly lost, but none may hang.
    pub(super) fn verify(&mut self, process: &Process, is_synced: bool) -> Result<(), Died> {
        if !is_synced {
            (self.producer, self.state) = (None, State::Uninitialized);
        }
        if matches!(self.state, State::Uninitialized | State::Ending { .. }) {
            self.step(process, 0, false)?;
        }
        let is_open = matches!(self.state, State::Open(_));
        let offset = process.fetch_offset(&self.id(), !is_open)?;
        let visible = self.read_committed(process, is_open)?;
        if is_synced {
            assert_eq!(
                (&visible, offset),
                (&self.committed, self.committed.last().copied().unwrap_or(-1)),
                "{self:?}"
            );
        }
        let is_allowed = |value: &i64| *value == -1 || self.committed.contains(value);
        assert!(
            visible.iter().all(is_allowed) && is_allowed(&offset),
            "{visible:?} and {offset} after {self:?}"
        );
        Ok(())
    }

    fn read_committed(&self, process: &Process, is_open: bool) -> Result<Vec<i64>, Died> {
        let log = process.broker().replicas.logs.get(&TopicPartition::new(TOPIC, self.index)).unwrap();
        let stable = process.until("only an open transaction holds back the last stable offset", || {
            Ok(Some(log.last_stable_offset().get())
                .filter(|it| it + i64::from(is_open) == log.log_end_offset().get()))
        })?;
        let (aborted, mut values) = (process.expect(log.aborted_transactions(0, stable))?, Vec::new());
        process.expect(for_each_batch(
            &log,
            0,
            |_| Ok::<(), ReplayError>(()),
            |batch| {
                let (header, offset) = (batch.header, batch.header.base_offset);
                let is_aborted = aborted.iter().any(|it| {
                    it.producer_id == header.producer_id
                        && (it.first_offset..it.last_offset).contains(&offset)
                });
                values.extend(
                    (offset < stable && !header.is_control() && !is_aborted).then_some(header.max_timestamp),
                );
                Ok(())
            },
        ))?;
        Ok(values)
    }
}
