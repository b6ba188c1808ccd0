//! Which tasks a streams group has, and which member gets them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use weir_coordinator::{ConsumerEnvironment, ConsumerSettings, Shard, StreamsSettings, Token, TopicCatalog};
use weir_protocol::messages::*;
use weir_protocol::wire::Uuid;

#[derive(Debug, Clone, Default)]
struct Cluster {
    topics: Arc<BTreeMap<String, i32>>,
    standby_replicas: usize,
}

impl TopicCatalog for Cluster {
    fn version(&self) -> i64 {
        0
    }

    fn by_name(&self, name: &str) -> Option<(Uuid, i32)> {
        self.topics.get(name).map(|count| (Uuid([1; 16]), *count))
    }

    fn name_of(&self, _: Uuid) -> Option<&str> {
        None
    }
}

impl ConsumerEnvironment for Cluster {
    fn settings(&self, _: &str) -> ConsumerSettings<'_> {
        ConsumerSettings::default()
    }

    fn topics(&self) -> Box<dyn TopicCatalog> {
        Box::new(self.clone())
    }

    fn streams_settings(&self, _: &str) -> StreamsSettings {
        StreamsSettings { standby_replicas: self.standby_replicas, ..StreamsSettings::default() }
    }
}

type Task = (String, i32);

#[derive(Default)]
struct Thread {
    process: usize,
    epoch: i32,
    /// The active and standby tasks that the simulated stream thread runs, and those in its last heartbeat response.
    running: [BTreeSet<Task>; 2],
    given: [BTreeSet<Task>; 2],
}

/// A Streams application and its coordinator.
struct Application {
    cluster: Cluster,
    shard: Shard,
    now_ms: i64,
    subtopologies: Vec<StreamsSubtopology>,
    threads: BTreeMap<String, Thread>,
    /// The changelog offsets in each process's state directory.
    disks: BTreeMap<usize, BTreeMap<Task, i64>>,
}

impl Application {
    fn new(topics: &[(&str, i32)], subtopologies: Vec<StreamsSubtopology>, standby_replicas: usize) -> Self {
        let topics = Arc::new(topics.iter().map(|(name, count)| (name.to_string(), *count)).collect());
        let cluster = Cluster { topics, standby_replicas };
        let mut shard = Shard::new(Arc::default(), Arc::default(), Arc::default())
            .with_consumer_groups(Arc::new(cluster.clone()));
        assert!(shard.loaded(0).is_empty());
        Application {
            cluster,
            shard,
            now_ms: 0,
            subtopologies,
            threads: BTreeMap::new(),
            disks: BTreeMap::new(),
        }
    }

    /// Sets up a topology in which subtopology 0 has `stateful` stateful tasks and subtopology 1 has `stateless` stateless
    /// tasks.
    fn with_tasks(stateful: i32, stateless: i32, standby_replicas: usize) -> Self {
        let first = StreamsSubtopology { state_changelog_topics: vec![internal("a", 0)], ..reading(0, "a") };
        Self::new(&[("a", stateful), ("b", stateless)], vec![first, reading(1, "b")], standby_replicas)
    }

    /// Sends a heartbeat for a stream thread. Unless `reports` is set, the heartbeat omits the thread's tasks, which means
    /// unchanged.
    fn beat(&mut self, id: &str, reports: bool) {
        let thread = self.threads.get_mut(id).unwrap();
        let ids = |(subtopology_id, partition): Task| StreamsTaskIds {
            subtopology_id,
            partitions: vec![partition],
            ..Default::default()
        };
        let offset = |((id, partition), offset): (&Task, &i64)| StreamsTaskOffset {
            subtopology_id: id.clone(),
            partition: *partition,
            offset: *offset,
            ..Default::default()
        };
        let [active_tasks, standby_tasks] =
            thread.running.clone().map(|tasks| reports.then(|| tasks.into_iter().map(ids).collect()));
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: id.into(),
            member_epoch: thread.epoch,
            process_id: Some(thread.process.to_string()),
            rebalance_timeout_ms: 60_000,
            topology: (thread.epoch == 0)
                .then(|| StreamsTopology { subtopologies: self.subtopologies.clone(), ..Default::default() }),
            active_tasks,
            standby_tasks,
            warmup_tasks: reports.then(Vec::new),
            task_offsets: self.disks.get(&thread.process).map(|disk| disk.iter().map(offset).collect()),
            ..Default::default()
        };
        let (reply, mut effects) =
            self.shard.streams_heartbeat(self.now_ms, Token(0), (&request, 1), ("c", "h"));
        while let Some(append) = effects.appends.pop() {
            effects.appends.extend(self.shard.append_done(self.now_ms, append.id, Ok(0)).appends);
        }
        let (reply, group) = (reply.unwrap(), self.shard.find_typed_group("g"));
        let Some(response) = group.and_then(|it| it.complete(reply, &self.cluster)) else { return };
        thread.epoch = response.member_epoch;
        for (given, sent) in thread.given.iter_mut().zip([response.active_tasks, response.standby_tasks]) {
            if let Some(sent) = sent {
                let tasks =
                    sent.iter().flat_map(|it| it.partitions.iter().map(|n| (it.subtopology_id.clone(), *n)));
                *given = tasks.collect();
            }
        }
    }

    fn join(&mut self, id: &str, process: usize) {
        self.threads.insert(id.into(), Thread { process, ..Default::default() });
        self.beat(id, true);
    }

    fn leave(&mut self, id: &str) {
        self.threads.get_mut(id).unwrap().epoch = -1;
        self.beat(id, false);
        self.threads.remove(id);
    }

    fn ids(&self) -> Vec<String> {
        self.threads.keys().cloned().collect()
    }

    /// Makes a stream thread run the tasks that it was last assigned.
    fn apply(&mut self, id: &str) {
        let thread = self.threads.get_mut(id).unwrap();
        thread.running = thread.given.clone();
    }

    fn settle(&mut self) {
        self.now_ms += 5_000;
        for _ in 0..5 {
            for id in self.ids() {
                self.beat(&id, true);
                self.apply(&id);
            }
        }
        assert_eq!(self.shard.streams_group("g").unwrap().state(), "Stable");
        let loads = BTreeSet::from_iter(self.threads.values().map(|it| it.running[0].len()));
        assert!(loads.last().unwrap() - loads.first().unwrap() <= 1, "{loads:?}");
    }

    /// Simulates processing by all stream threads. The state of standby tasks stays `lag` offsets behind the active ones.
    fn process(&mut self, lag: i64) {
        for thread in self.threads.values() {
            for (tasks, offset) in thread.running.iter().zip([self.now_ms, self.now_ms - lag]) {
                let stateful = tasks.iter().filter(|task| task.0 == "0");
                self.disks
                    .entry(thread.process)
                    .or_default()
                    .extend(stateful.map(|task| (task.clone(), offset)));
            }
        }
    }

    /// Maps each stateful active task to the process that runs it.
    fn owners(&self) -> BTreeMap<Task, usize> {
        let all =
            self.threads.values().flat_map(|it| it.running[0].iter().map(|task| (task.clone(), it.process)));
        all.filter(|(task, _)| task.0 == "0").collect()
    }

    /// How many stateful tasks of a role run in a process without their state.
    fn without_state(&self, role: usize) -> usize {
        let is_new = |thread: &Thread, task: &Task| {
            task.0 == "0" && !self.disks.get(&thread.process).is_some_and(|disk| disk.contains_key(task))
        };
        self.threads.values().map(|it| it.running[role].iter().filter(|task| is_new(it, task)).count()).sum()
    }

    /// The partition counts of the internal topics that the coordinator wants to create.
    fn missing_topics(&mut self) -> BTreeMap<String, i32> {
        self.join("m", 0);
        let missing = self.shard.streams_group("g").unwrap().missing_topics(&self.cluster);
        missing.into_iter().map(|it| (it.name, it.num_partitions)).collect()
    }
}

fn internal(name: &str, partitions: i32) -> StreamsTopicInfo {
    StreamsTopicInfo { name: name.into(), partitions, ..Default::default() }
}

fn reading(id: usize, topic: &str) -> StreamsSubtopology {
    StreamsSubtopology {
        subtopology_id: id.to_string(),
        source_topics: vec![topic.into()],
        ..Default::default()
    }
}

/// Builds a topology of `len` subtopologies in the Java client's order. One repartitions a topic of 12 partitions; another
/// joins the result with a topic of 6 and groups it again. The grouped topic gets 12 partitions only if the first
/// subtopology is visited before the second.
fn rekey_and_join(len: usize, rekeying: usize, joining: usize) -> Vec<StreamsSubtopology> {
    let mut all =
        Vec::from_iter((0..len).map(|id| reading(id, if id == rekeying { "large" } else { "small" })));
    all[rekeying].repartition_sink_topics = vec!["rekeyed".into()];
    all[joining].repartition_source_topics = vec![internal("rekeyed", 0)];
    all[joining].repartition_sink_topics = vec!["grouped".into()];
    all[rekeying].repartition_source_topics = vec![internal("grouped", 0)];
    all.sort_by(|a, b| a.subtopology_id.cmp(&b.subtopology_id));
    all
}

const SOURCES: [(&str, i32); 2] = [("large", 12), ("small", 6)];

#[test]
fn subtopologies_are_visited_in_the_order_of_a_java_hash_map() {
    // The order in which Java's `Collectors.toMap` iterates over subtopology ids, at sizes just before and after its hash
    // table grows.
    let orders: [&[usize]; 5] = [
        &[0, 11, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10],
        &[11, 12, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10],
        &[11, 22, 12, 23, 13, 14, 15, 16, 17, 18, 19, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 20, 10, 21],
        &[22, 23, 24, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 20, 21],
        &[
            44, 45, 46, 47, 48, 10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 20, 21,
            22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40, 41, 42, 43,
        ],
    ];
    for order in orders {
        for pair in order.windows(2) {
            for (rekeying, joining, expected) in [(pair[0], pair[1], 12), (pair[1], pair[0], 6)] {
                let mut app = Application::new(&SOURCES, rekey_and_join(order.len(), rekeying, joining), 0);
                assert_eq!(
                    app.missing_topics()["grouped"],
                    expected,
                    "{rekeying} and {joining} of {}",
                    order.len()
                );
            }
        }
    }
}

#[test]
fn subtopologies_in_one_bucket_keep_the_order_of_the_first_member() {
    let mut app = Application::new(&SOURCES, rekey_and_join(12, 0, 11), 0);
    app.subtopologies.reverse();
    assert_eq!(app.missing_topics()["grouped"], 6);
    app.subtopologies.reverse();
    app.join("in another order", 1);
    assert_eq!(app.missing_topics()["grouped"], 6);
}

#[test]
fn copartitioned_repartition_topics_follow_a_fixed_count_anywhere_in_the_topology() {
    let mut all = vec![reading(0, "large"), reading(1, "small"), reading(2, "small")];
    all[0].repartition_sink_topics = vec!["left".into(), "right".into(), "fixed".into()];
    all[1].repartition_source_topics = vec![internal("left", 0), internal("right", 0)];
    all[1].copartition_groups =
        vec![StreamsCopartitionGroup { repartition_source_topics: vec![0, 1], ..Default::default() }];
    for (fixed, expected) in [(0, 12), (5, 5)] {
        all[2].repartition_source_topics = vec![internal("fixed", fixed)];
        let counts = Application::new(&SOURCES, all.clone(), 0).missing_topics();
        assert_eq!([counts["left"], counts["right"]], [expected; 2]);
    }
}

#[test]
fn topics_that_kafka_or_version_0_2_0_created_are_accepted() {
    for (grouped, state) in [(6, "Stable"), (12, "Stable"), (7, "NotReady")] {
        let topics = [SOURCES[0], SOURCES[1], ("rekeyed", 12), ("grouped", grouped)];
        let mut app = Application::new(&topics, rekey_and_join(13, 10, 11), 0);
        app.join("m", 0);
        app.now_ms += 5_000;
        app.beat("m", true);
        assert_eq!(app.shard.streams_group("g").unwrap().state(), state, "{grouped} partitions");
    }
}

#[test]
fn a_restarted_application_finds_its_state() {
    let mut rng = weir_testkit::rng();
    for _ in 0..60 {
        let (replicas, lag) = (rng.usize(..3), rng.i64(0..2));
        let mut app = Application::with_tasks(rng.i32(1..40), rng.i32(1..20), replicas);
        let processes =
            Vec::from_iter((0..rng.usize(2..6)).flat_map(|process| vec![process; rng.usize(1..4)]));
        // Join the stream threads one by one, so that tasks move and leave outdated state on their earlier processes.
        for process in &processes {
            app.join(&rng.u64(..).to_string(), *process);
            app.settle();
            app.process(lag);
        }
        let before = app.owners();
        app.ids().iter().for_each(|id| app.leave(id));
        processes.iter().for_each(|process| app.join(&rng.u64(..).to_string(), *process));
        let newest = app.now_ms;
        app.settle();
        assert!(app.owners().iter().all(|(task, process)| app.disks[process].get(task) == Some(&newest)));
        assert!(app.owners() == before || (replicas > 0 && lag == 0));
    }
}

#[test]
fn standby_tasks_return_to_their_state() {
    let mut rng = weir_testkit::rng();
    for _ in 0..60 {
        let (tasks, processes, replicas) = (rng.i32(1..30), rng.usize(3..6), rng.usize(1..3));
        let mut app = Application::with_tasks(tasks, rng.i32(1..8), replicas);
        for run in 0..3 {
            (0..processes).for_each(|process| app.join(&rng.u64(..).to_string(), process));
            app.settle();
            let standbys: usize = app.threads.values().map(|it| it.running[1].len()).sum();
            assert_eq!(standbys, replicas * tasks as usize);
            assert!(run == 0 || [app.without_state(0), app.without_state(1)] == [0, 0]);
            app.process(rng.i64(0..2));
            app.ids().iter().for_each(|id| app.leave(id));
        }
    }
}

#[test]
fn a_rolling_restart_ends_with_every_task_at_its_state() {
    let mut rng = weir_testkit::rng();
    for _ in 0..60 {
        let (mut app, processes) =
            (Application::with_tasks(rng.i32(1..40), rng.i32(1..20), 0), rng.usize(2..6));
        (0..processes).for_each(|process| app.join(&rng.u64(..).to_string(), process));
        app.settle();
        app.process(0);
        for id in app.ids() {
            let process = app.threads[&id].process;
            app.leave(&id);
            app.settle();
            app.process(0);
            let before =
                Vec::from_iter(app.threads.iter().map(|(id, it)| (id.clone(), it.running[0].clone())));
            app.join(&rng.u64(..).to_string(), process);
            app.settle();
            assert!(before.iter().all(|(id, tasks)| app.threads[id].running[0].is_subset(tasks)));
            assert!(app.without_state(0) == 0 || app.disks.get(&process).is_none_or(|disk| disk.is_empty()));
            app.process(0);
        }
    }
}

/// In this test, a stream thread may delay applying a heartbeat response until just before the next one arrives. It reports
/// its tasks only when they have changed.
#[test]
fn slow_threads_never_share_a_task_or_its_state_directory() {
    let mut rng = weir_testkit::rng();
    for _ in 0..40 {
        let (mut app, mut reported) = (Application::with_tasks(4, 1, 1), BTreeMap::new());
        for _ in 0..600 {
            app.now_ms += 1_000;
            let number = rng.usize(..6);
            let id = number.to_string();
            if !app.threads.contains_key(&id) {
                app.join(&id, number / 2);
                reported.remove(&id);
            } else if rng.u8(..5) == 0 {
                app.leave(&id);
            } else {
                if rng.u8(..3) == 0 {
                    app.apply(&id);
                }
                let running = app.threads[&id].running.clone();
                let has_changed = reported.insert(id.clone(), running.clone()) != Some(running);
                app.beat(&id, has_changed || rng.bool());
            }
            let (mut active, mut locked) = (BTreeSet::new(), BTreeSet::new());
            for thread in app.threads.values() {
                assert!(thread.running[0].iter().all(|task| active.insert(task)));
                assert!(thread.running.iter().flatten().all(|task| locked.insert((thread.process, task))));
            }
        }
    }
}
