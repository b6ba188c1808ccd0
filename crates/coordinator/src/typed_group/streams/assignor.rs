//! The `sticky` task assignor: even active tasks that stay near their state, and standby tasks on other processes.
//!
//! The members' counts of active tasks differ by at most one. Within that, a task stays with its member, or else goes to its
//! standby, or else to the process that reports the highest changelog offset for it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Role, Streams, StreamsGroup, Tasks, task_count};
use crate::consumer_group::TopicCatalog;
use crate::roster::Member;
use crate::typed_group::StreamsSettings;

/// Why a member should get a task, the strongest reason first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    /// The member had the task in this role in the previous target assignment.
    Active,
    Standby,
    /// Another member of the same process had the task in the previous target assignment.
    Sibling,
    /// The member's process has reported state on disk, and no other process has reported a higher offset.
    NewestState,
    OlderState,
    /// The task is stateless, and the member has rejoined the group with local state for other tasks.
    Returned,
    Nothing,
}

/// The placement of one task. Members, processes and tasks are identified by index.
#[derive(Default)]
struct Placement {
    is_stateful: bool,
    /// The members that had this task in the previous target assignment, each with the role in which it had the task, such
    /// as active or standby.
    before: Vec<(Role, usize)>,
    /// The highest changelog offset that each process has reported.
    offsets: Vec<(usize, i64)>,
    /// The members that are assigned this task, starting with the one that runs it as the active task.
    members: Vec<usize>,
}

#[derive(Default)]
struct Process {
    members: Vec<usize>,
    load: usize,
}

/// One step in a chain of task moves that frees capacity: `task` goes to `member`, and in exchange the member `donor` gives
/// up another task.
#[derive(Clone, Copy)]
struct Exchange {
    task: usize,
    member: usize,
    donor: usize,
    /// The index of the previous step in the chain of task moves. In that step, a member gave up the task that this step
    /// places.
    cause: Option<usize>,
    /// Whether the member that must give up a task in this step of a chain of moves may give up one that it is running.
    frees_running: bool,
}

struct Assignor<'a> {
    members: Vec<&'a Member<Streams>>,
    processes: Vec<Process>,
    process_of: Vec<usize>,
    tasks: Vec<Placement>,
    /// For each member of the streams group, the tasks that have been assigned to it so far.
    held: Vec<Vec<usize>>,
    /// The members that report local task state but have no assigned tasks.
    returned: Vec<usize>,
    /// Every member gets `quota` active tasks, and `extra` members that are not yet chosen get one more.
    quota: usize,
    extra: usize,
}

impl StreamsGroup {
    /// The memory that [`StreamsGroup::assign`] needs.
    pub(crate) fn assign_bytes(&self, topics: &dyn TopicCatalog, settings: &StreamsSettings) -> usize {
        let tasks: usize = self.subtopologies().iter().map(|it| task_count(it, topics) as usize).sum();
        let copies = self.roster.len().min(1 + settings.standby_replicas);
        let offsets: usize = self.roster.members().map(|(_, it)| it.metadata.offsets[0].len()).sum();
        768 * self.roster.len() + tasks * (512 + copies * (48 + Tasks::ENTRY_BYTES)) + 32 * offsets
    }

    /// Computes each member's target tasks, in the order of the members. No tasks are assigned while topics of the topology
    /// are missing.
    pub(crate) fn assign(&self, topics: &dyn TopicCatalog, settings: &StreamsSettings) -> Vec<Tasks> {
        let mut targets = vec![Tasks::default(); self.roster.len()];
        let Some(topology) = self.topology.as_ref().filter(|_| self.is_ready() && !targets.is_empty()) else {
            return targets;
        };
        let (mut names, mut tasks) = (Vec::<(Arc<str>, i32)>::new(), Vec::new());
        for it in topology.sorted() {
            let (id, is_stateful) =
                (Arc::from(it.subtopology_id.as_str()), !it.state_changelog_topics.is_empty());
            for partition in 0..task_count(it, topics) {
                names.push((Arc::clone(&id), partition));
                tasks.push(Placement { is_stateful, ..Default::default() });
            }
        }
        let mut assignor = Assignor::new(self.roster.members().map(|(_, member)| member).collect(), tasks);
        assignor.note_state(|id, partition| {
            names.binary_search_by(|it| (&*it.0, it.1).cmp(&(id, partition))).ok()
        });
        // Order by partition, so that a member that must give up tasks keeps some of each subtopology.
        let mut order = Vec::from_iter(0..names.len());
        order.sort_by_key(|task| names[*task].1);
        assignor.place_active(&order);
        assignor.place_standby(settings);
        for ((id, partition), task) in names.into_iter().zip(assignor.tasks) {
            for (copy, member) in task.members.into_iter().enumerate() {
                let role = if copy == 0 { Role::Active } else { Role::Standby };
                targets[member].0.insert((role, Arc::clone(&id), partition), 0);
            }
        }
        targets
    }
}

impl<'a> Assignor<'a> {
    fn new(members: Vec<&'a Member<Streams>>, tasks: Vec<Placement>) -> Self {
        let (mut known, mut processes, mut process_of) = (BTreeMap::new(), Vec::new(), Vec::new());
        for (index, member) in members.iter().enumerate() {
            let process = *known.entry(&member.metadata.stored.process_id).or_insert(processes.len());
            processes.resize_with(known.len(), Process::default);
            processes[process].members.push(index);
            process_of.push(process);
        }
        let (count, held) = (members.len(), vec![Vec::new(); members.len()]);
        let (quota, extra) = (tasks.len() / count, tasks.len() % count);
        Assignor { members, processes, process_of, tasks, held, returned: Vec::new(), quota, extra }
    }

    /// Records the previous owners and the reported state of each task. State belongs to a process, whichever
    /// of its members reports it, because they share the state directory.
    fn note_state(&mut self, find: impl Fn(&str, i32) -> Option<usize>) {
        for (index, process) in self.processes.iter().enumerate() {
            let mut has_state = false;
            for &member in &process.members {
                for (role, id, partition) in self.members[member].target.0.keys() {
                    if let Some(task) = find(id, *partition) {
                        self.tasks[task].before.push((*role, member));
                    }
                }
                for reported in &self.members[member].metadata.offsets[0] {
                    let Some(task) = find(&reported.subtopology_id, reported.partition) else { continue };
                    let offsets = &mut self.tasks[task].offsets;
                    match offsets.last_mut().filter(|(holder, _)| *holder == index) {
                        Some((_, offset)) => *offset = reported.offset.max(*offset),
                        None => offsets.push((index, reported.offset)),
                    }
                    has_state = true;
                }
            }
            let has_returned = |member: &&usize| has_state && self.members[**member].target.0.is_empty();
            self.returned.extend(process.members.iter().filter(has_returned));
        }
    }

    fn offset(&self, task: usize, member: usize) -> Option<i64> {
        let offsets = &self.tasks[task].offsets;
        offsets.binary_search_by_key(&self.process_of[member], |it| it.0).ok().map(|at| offsets[at].1)
    }

    /// Lists the members with a claim to the streams task `task`, such as having run it or holding its state. A member is
    /// listed once for each of its claims.
    fn claims(&self, task: usize) -> impl Iterator<Item = (Claim, usize)> {
        let Placement { before, offsets, is_stateful, .. } = &self.tasks[task];
        let all_of =
            move |process: usize, claim| self.processes[process].members.iter().map(move |it| (claim, *it));
        let newest = offsets.iter().map(|it| it.1).max();
        let own = before.iter().map(|&(role, member)| {
            (if role == Role::Active { Claim::Active } else { Claim::Standby }, member)
        });
        let siblings = before.iter().flat_map(move |it| all_of(self.process_of[it.1], Claim::Sibling));
        let reported = offsets.iter().flat_map(move |&(process, offset)| {
            all_of(process, if Some(offset) == newest { Claim::NewestState } else { Claim::OlderState })
        });
        let returned = if *is_stateful { &[][..] } else { &self.returned[..] };
        own.chain(siblings).chain(reported).chain(returned.iter().map(|member| (Claim::Returned, *member)))
    }

    fn place(&mut self, task: usize, member: usize) {
        self.tasks[task].members.push(member);
        self.held[member].push(task);
        self.processes[self.process_of[member]].load += 1;
    }

    /// A key that orders members by their number of tasks, then by the average load of the members of their process.
    fn load(&self, member: usize) -> (usize, usize) {
        let process = &self.processes[self.process_of[member]];
        (self.held[member].len(), 1024 * process.load / process.members.len())
    }

    fn has_capacity(&self, member: usize) -> bool {
        self.held[member].len() < self.quota + usize::from(self.extra > 0)
    }

    /// Places the active tasks so that loads differ by at most one. Within that, each task goes to the member
    /// with the strongest claim.
    fn place_active(&mut self, order: &[usize]) {
        use Claim::*;
        for weakest in [Active, Standby, Sibling, NewestState, OlderState, Returned] {
            for &task in order {
                if weakest != Returned
                    && self.tasks[task].members.is_empty()
                    && let Some(member) = self.best_with_capacity(task, weakest)
                {
                    self.activate(task, member);
                }
            }
            let mut searched = vec![None; self.members.len() + 1];
            for &task in order {
                let Placement { is_stateful, members, .. } = &self.tasks[task];
                if *is_stateful && members.is_empty() && self.place_by_exchange(task, weakest, &mut searched)
                {
                    searched.fill(None);
                }
            }
        }
        for task in 0..self.tasks.len() {
            if self.tasks[task].members.is_empty()
                && let Some(member) = (0..self.members.len()).min_by_key(|member| self.load(*member))
            {
                self.place(task, member);
            }
        }
    }

    fn best_with_capacity(&self, task: usize, weakest: Claim) -> Option<usize> {
        let fitting =
            self.claims(task).filter(|(claim, member)| *claim <= weakest && self.has_capacity(*member));
        let best = fitting
            .min_by_key(|&(claim, member)| (claim, Reverse(self.offset(task, member)), self.load(member)));
        best.map(|(_, member)| member)
    }

    /// Assigns an active task to `member`, and takes it from its previous member if it has one.
    fn activate(&mut self, task: usize, member: usize) {
        if let Some(donor) = self.tasks[task].members.pop() {
            self.extra += usize::from(self.held[donor].len() > self.quota);
            self.held[donor].retain(|it| *it != task);
            self.processes[self.process_of[donor]].load -= 1;
        }
        self.extra -= usize::from(self.held[member].len() == self.quota);
        self.place(task, member);
    }

    /// Places a task when every member that has a claim to it is at its task quota. It makes space with the shortest chain
    /// of moves of other tasks, each to a member that has a claim to the moved task. A running task is displaced only by
    /// another running task, so the chain does not increase the number of tasks that move.
    ///
    /// `searched` remembers the members that were tried without success as the one to give up a task, each with the
    /// `frees_running` value of that attempt. Its last entry stands for all members with an extra task.
    fn place_by_exchange(&mut self, task: usize, weakest: Claim, searched: &mut [Option<bool>]) -> bool {
        let mut steps = Vec::new();
        self.add_exchanges(task, None, weakest, searched, &mut steps);
        let mut next = 0;
        while let Some(&Exchange { donor, frees_running, .. }) = steps.get(next) {
            for position in 0..self.held[donor].len() {
                let given = self.held[donor][position];
                if !frees_running && self.tasks[given].before.contains(&(Role::Active, donor)) {
                    continue;
                }
                if let Some(member) = self.best_with_capacity(given, weakest) {
                    self.activate(given, member);
                    for step in
                        std::iter::successors(Some(steps[next]), |it| it.cause.map(|cause| steps[cause]))
                    {
                        self.activate(step.task, step.member);
                    }
                    return true;
                }
                self.add_exchanges(given, Some(next), weakest, searched, &mut steps);
            }
            next += 1;
        }
        false
    }

    fn add_exchanges(
        &self,
        task: usize,
        cause: Option<usize>,
        weakest: Claim,
        searched: &mut [Option<bool>],
        steps: &mut Vec<Exchange>,
    ) {
        let count = self.members.len();
        for (claim, member) in self.claims(task).filter(|(claim, _)| *claim <= weakest) {
            let frees_running = claim == Claim::Active && cause.is_none();
            let mut is_new = |donor: usize| {
                let known = searched[donor];
                searched[donor] = known.max(Some(frees_running));
                known != searched[donor]
            };
            // When tasks do not divide evenly, some members get one extra task. A member without an extra task can take over
            // another member's right to one.
            let others = if self.held[member].len() == self.quota && is_new(count) { 0..count } else { 0..0 };
            let donors = std::iter::once(member).chain(others.filter(|it| self.held[*it].len() > self.quota));
            let new = donors.filter(|donor| is_new(*donor));
            steps.extend(new.map(|donor| Exchange { task, member, donor, cause, frees_running }));
        }
    }

    /// Places the standby tasks. No process gets two copies of a task. Different rack-aware tags have
    /// priority, then existing state, then low load.
    fn place_standby(&mut self, settings: &StreamsSettings) {
        let replicas = settings.standby_replicas.min(self.processes.len() - 1);
        let stateful = Vec::from_iter((0..self.tasks.len()).filter(|task| self.tasks[*task].is_stateful));
        let quota = (self.tasks.len() + replicas * stateful.len()).div_ceil(self.members.len());
        let mut quotas = vec![quota; self.members.len()];
        // Allow more standby tasks on a member that has rejoined with local state. It then keeps all of that state, even if
        // it had one task above the quota or now gets more stateless tasks.
        for &member in &self.returned {
            quotas[member] += 1 + self.held[member].iter().filter(|it| !self.tasks[**it].is_stateful).count();
        }
        for weakest in [Claim::Sibling, Claim::OlderState, Claim::Nothing] {
            for &task in &stateful {
                while self.tasks[task].members.len() <= replicas
                    && let Some((_, member)) =
                        self.best_standby(task, &quotas, settings).filter(|(claim, _)| *claim <= weakest)
                {
                    self.place(task, member);
                }
            }
        }
    }

    /// Chooses the member for a standby task. A member that has held the task or its state has priority while it is below
    /// its task quota. Above the quota, that history only breaks ties between equally loaded members.
    fn best_standby(
        &self,
        task: usize,
        quotas: &[usize],
        settings: &StreamsSettings,
    ) -> Option<(Claim, usize)> {
        let mut claims = vec![Claim::Nothing; self.members.len()];
        for (claim, member) in self.claims(task) {
            claims[member] = claims[member].min(claim);
        }
        let counted = |member: usize| {
            if self.held[member].len() < quotas[member] { claims[member] } else { Claim::Nothing }
        };
        let is_elsewhere = |member: &usize| {
            self.tasks[task].members.iter().all(|it| self.process_of[*it] != self.process_of[*member])
        };
        let best = (0..self.members.len()).filter(is_elsewhere).min_by_key(|&member| {
            let offset = self.offset(task, member).filter(|_| counted(member) != Claim::Nothing);
            let state = (counted(member) != Claim::Standby, counted(member), Reverse(offset));
            (
                self.common_tags(task, member, settings),
                state,
                self.held[member].len(),
                claims[member],
                self.load(member),
            )
        });
        best.map(|member| (counted(member), member))
    }

    fn common_tags(&self, task: usize, member: usize, settings: &StreamsSettings) -> usize {
        let tag = |member: usize, key: &str| self.members[member].metadata.tag(key);
        settings
            .rack_aware_tags
            .iter()
            .filter(|key| self.tasks[task].members.iter().any(|it| tag(*it, key) == tag(member, key)))
            .count()
    }
}
