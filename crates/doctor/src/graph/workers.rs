//! Finds the threads that drain a queue, so that a report can say what they were waiting for.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::failure::methods;
use super::objects::Graph;
use super::sources::thread_names;
use super::tree::{ROOT, Tree};
use crate::hprof::Origin;
use crate::pattern::pattern;

/// The most objects that are searched in an executor's set of workers.
const MAX_WORKER_OBJECTS: usize = 1_000;

/// The largest set of a queue's threads that have the same stack.
#[derive(Debug, Clone)]
pub(crate) struct Workers {
    pub(crate) count: usize,
    /// The name of one of them.
    pub(crate) name: Option<String>,
    pub(crate) stack: Vec<String>,
}

/// An executor lists its workers. Any other queue is drained by threads that run in a class that refers to it, and that
/// were not filling it.
pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    queue: u32,
) -> io::Result<Option<Workers>> {
    let classes = graph.classes;
    let owner = Some(tree.parent[queue as usize]).filter(|owner| *owner != ROOT);
    let pool = owner
        .and_then(|owner| graph.field(owner, "workers"))
        .map(|set| graph.contents(set, MAX_WORKER_OBJECTS));
    let listed: BTreeSet<_> =
        pool.iter().flatten().filter_map(|worker| graph.field(*worker, "thread")).collect();
    let outer = |class: String| class.split('$').next().unwrap_or_default().to_owned();
    let referrers = tree
        .objects()
        .take_while(|_| listed.is_empty())
        .filter(|object| graph.references(*object).contains(&queue));
    let referrers: BTreeSet<_> = referrers.map(|object| graph.class(object)).collect();
    let roots = graph
        .roots
        .iter()
        .filter(|[_, object, _]| *object == queue)
        .map(|[.., label]| classes.declaring(*label));
    let users: BTreeSet<_> =
        referrers.into_iter().map(|class| classes.name(class)).chain(roots).map(outer).collect();
    let is_user =
        |label: &u32| classes.is_outside_jdk(*label) && users.contains(&outer(classes.declaring(*label)));
    let filling = pattern!(r"KafkaConsumer\.poll$|(?:Queue|Deque)\.(?:put|offer|add)|OutOfMemoryError");
    let mut by_stack = BTreeMap::<_, Vec<u32>>::new();
    for (serial, thread) in &graph.threads {
        let Some(stack) = classes.census.stacks.get(serial) else { continue };
        let drains = || {
            stack.iter().any(is_user)
                && !methods(classes, stack).iter().any(|method| filling.is_match(method))
        };
        if listed.contains(thread) || (listed.is_empty() && drains()) {
            by_stack.entry(stack).or_default().push(*thread);
        }
    }
    let Some((stack, threads)) =
        by_stack.into_iter().max_by_key(|(stack, threads)| (threads.len(), stack.len()))
    else {
        return Ok(None);
    };
    let name = thread_names(origin, graph, &threads[..1])?.pop().flatten();
    Ok(Some(Workers { count: threads.len(), name, stack: methods(classes, stack) }))
}
