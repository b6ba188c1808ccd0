//! The `sticky` task assignor: even active tasks that stay near their state, and standby tasks on other processes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Role, Streams, StreamsGroup, Tasks, task_count};
use crate::consumer_group::TopicCatalog;
use crate::typed_group::StreamsSettings;
use crate::typed_group::roster::Member;

/// A task, with members as indexes.
#[derive(Default)]
struct Placement {
    is_stateful: bool,
    /// Who had it in the last target, and in which role.
    before: Vec<(Role, usize)>,
    /// The active member first.
    members: Vec<usize>,
}

struct Assignor<'a> {
    members: Vec<&'a Member<Streams>>,
    /// Each member's process.
    processes: Vec<usize>,
    loads: Vec<usize>,
    /// Tasks and members of each process.
    process_loads: Vec<(usize, usize)>,
}

impl StreamsGroup {
    /// The memory of [`StreamsGroup::assign`].
    pub(crate) fn assign_bytes(&self, topics: &dyn TopicCatalog, settings: &StreamsSettings) -> usize {
        let tasks: usize = self.subtopologies().iter().map(|it| task_count(it, topics) as usize).sum();
        let copies = self.roster.len().min(1 + settings.standby_replicas);
        512 * self.roster.len() + tasks * (320 + copies * Tasks::ENTRY_BYTES)
    }

    /// The targets, in the order of the members. They are empty while the topology lacks topics.
    pub(crate) fn assign(&self, topics: &dyn TopicCatalog, settings: &StreamsSettings) -> Vec<Tasks> {
        let mut targets = vec![Tasks::default(); self.roster.len()];
        if !self.is_ready() || targets.is_empty() {
            return targets;
        }
        let mut tasks: BTreeMap<(Arc<str>, i32), Placement> = BTreeMap::new();
        for it in self.subtopologies() {
            let (id, is_stateful) =
                (Arc::from(it.subtopology_id.as_str()), !it.state_changelog_topics.is_empty());
            for partition in 0..task_count(it, topics) {
                tasks.insert((Arc::clone(&id), partition), Placement { is_stateful, ..Default::default() });
            }
        }
        let mut assignor = Assignor::new(self.roster.members().map(|(_, member)| member).collect());
        for (index, member) in assignor.members.iter().enumerate() {
            for (role, id, partition) in member.target.0.keys() {
                if let Some(task) = tasks.get_mut(&(Arc::clone(id), *partition)) {
                    task.before.push((*role, index));
                }
            }
        }
        assignor.place_active(&mut tasks);
        assignor.place_standby(&mut tasks, settings);
        for ((id, partition), task) in tasks {
            for (copy, member) in task.members.into_iter().enumerate() {
                let role = if copy == 0 { Role::Active } else { Role::Standby };
                targets[member].0.insert((role, Arc::clone(&id), partition), 0);
            }
        }
        targets
    }
}

impl<'a> Assignor<'a> {
    fn new(members: Vec<&'a Member<Streams>>) -> Self {
        let (mut known, mut processes, mut process_loads) = (BTreeMap::new(), Vec::new(), Vec::new());
        for member in &members {
            let process = *known.entry(&member.metadata.stored.process_id).or_insert(process_loads.len());
            process_loads.resize(known.len(), (0, 0));
            process_loads[process].1 += 1;
            processes.push(process);
        }
        Assignor { loads: vec![0; members.len()], members, processes, process_loads }
    }

    fn place(&mut self, task: &mut Placement, member: usize) {
        task.members.push(member);
        self.loads[member] += 1;
        self.process_loads[self.processes[member]].0 += 1;
    }

    /// Orders members by their own load, then by that of their process.
    fn load(&self, member: usize) -> (usize, usize) {
        let (tasks, members) = self.process_loads[self.processes[member]];
        (self.loads[member], 1024 * tasks / members)
    }

    fn has_state(&self, task: &Placement, member: usize) -> bool {
        task.before.iter().any(|(_, holder)| self.processes[*holder] == self.processes[member])
    }

    /// The loads differ by at most one. Within that, a task stays with its member, or else goes to its standby or its process.
    fn place_active(&mut self, tasks: &mut BTreeMap<(Arc<str>, i32), Placement>) {
        let count = self.members.len();
        let (quota, mut extra) = (tasks.len() / count, tasks.len() % count);
        let mut ordered: Vec<_> = tasks.iter_mut().collect();
        // By partition, so that a member that must give up tasks keeps some of each subtopology.
        ordered.sort_by_key(|((_, partition), _)| *partition);
        let preferences: [fn(&Self, &Placement, usize) -> bool; 3] = [
            |_, task, member| task.before.contains(&(Role::Active, member)),
            |_, task, member| task.before.contains(&(Role::Standby, member)),
            Self::has_state,
        ];
        for is_preferred in preferences {
            for (_, task) in ordered.iter_mut().filter(|(_, task)| task.members.is_empty()) {
                let fits = |member: &usize| {
                    self.loads[*member] < quota + usize::from(extra > 0) && is_preferred(self, task, *member)
                };
                if let Some(member) = (0..count).filter(fits).min_by_key(|member| self.load(*member)) {
                    extra -= usize::from(self.loads[member] == quota);
                    self.place(task, member);
                }
            }
        }
        for task in tasks.values_mut().filter(|task| task.members.is_empty()) {
            if let Some(member) = (0..count).min_by_key(|member| self.load(*member)) {
                self.place(task, member);
            }
        }
    }

    /// No process gets two copies of a task. Different rack-aware tags come first, then existing state, then the load.
    fn place_standby(
        &mut self,
        tasks: &mut BTreeMap<(Arc<str>, i32), Placement>,
        settings: &StreamsSettings,
    ) {
        let replicas = settings.standby_replicas.min(self.process_loads.len() - 1);
        let copies = tasks.len() + replicas * tasks.values().filter(|task| task.is_stateful).count();
        let quota = copies.div_ceil(self.members.len());
        for only_with_state in [true, false] {
            for task in tasks.values_mut().filter(|task| task.is_stateful) {
                while task.members.len() <= replicas {
                    let is_elsewhere = |member: &usize| {
                        task.members.iter().all(|it| self.processes[*it] != self.processes[*member])
                    };
                    let keeps_state = |member| self.loads[member] < quota && self.has_state(task, member);
                    let best = (0..self.members.len()).filter(is_elsewhere).min_by_key(|&member| {
                        let is_unmoved =
                            keeps_state(member) && task.before.contains(&(Role::Standby, member));
                        (
                            self.common_tags(task, member, settings),
                            !is_unmoved,
                            !keeps_state(member),
                            self.load(member),
                        )
                    });
                    let Some(member) = best.filter(|member| !only_with_state || keeps_state(*member)) else {
                        break;
                    };
                    self.place(task, member);
                }
            }
        }
    }

    fn common_tags(&self, task: &Placement, member: usize, settings: &StreamsSettings) -> usize {
        let tag = |member: usize, key: &str| self.members[member].metadata.tag(key);
        settings
            .rack_aware_tags
            .iter()
            .filter(|key| task.members.iter().any(|it| tag(*it, key) == tag(member, key)))
            .count()
    }
}
