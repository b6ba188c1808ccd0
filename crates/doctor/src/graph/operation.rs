//! Finds out whether only local variables keep a holder, and in which operation.
//!
//! That alone does not make a holder short-lived: the variables of `main` keep a whole application. They end with an
//! operation only if their frame is inside a call that handles one input. Any thread can be the one that fails while another
//! has the bytes, so all stacks count.

use std::collections::BTreeSet;
use std::io;

use super::census::LabelKind;
use super::classes::Classes;
use super::objects::Graph;
use super::sources::thread_names;
use super::tree::{ROOT, Tree};
use crate::catalog::condition::Input;
use crate::catalog::is_kafka;
use crate::hprof::Origin;
use crate::pattern::pattern;

/// The place of a holder on a stack.
#[derive(Debug, Clone)]
pub(crate) struct OnStack {
    /// The operation, or else the method that has the variable.
    pub(crate) method: String,
    /// The class that declares the method.
    pub(super) class: u32,
    /// What the operation handles, if the variable ends with it.
    pub(crate) input: Option<Input>,
    /// The number of threads that were in the method, and the name of one. `None` if the failed thread alone has the bytes.
    pub(crate) threads: Option<(u64, Option<String>)>,
}

/// The input of a method that is called once for each.
fn input(method: &str) -> Option<Input> {
    let record = pattern!(
        r"Converter\.(?:to|from)Connect(?:Data|Header)$|\.kafka\..*\.(?:parseRecord|convertAndTransformRecord",
        r"|convertTransformedRecord|TransformationChain\.apply|RecordDeserializer\.deserialize|StreamTask\.process",
        r"|KafkaProducer\.doSend|doInvokeRecordListener)$",
    );
    let batch = pattern!(r"\.kafka\..*(?:WorkerSinkTask\.deliverMessages|WorkerSourceTask\.poll)$");
    let request = pattern!(
        r"kafka\..*(?:(?:Kafka|Controller)Apis\.handle\w*|RequestContext\.parseRequest",
        r"|(?:Controller|Coordinator)(?:Read|Write)Event\.run)$",
    );
    let inputs = [(record, Input::Record), (batch, Input::Batch), (request, Input::Request)];
    inputs.into_iter().find(|(methods, _)| methods.is_match(method)).map(|(_, input)| input)
}

fn method(classes: &Classes, label: u32) -> String {
    format!("{}.{}", classes.declaring(label), classes.member(label))
}

/// `value` is the largest value of a holder of `bytes`, and `label` names the GC root at which its path begins.
pub(super) fn of(
    origin: &Origin,
    graph: &Graph<'_>,
    tree: &Tree<'_>,
    value: u32,
    label: u32,
    bytes: u64,
) -> io::Result<Option<OnStack>> {
    let classes = graph.classes;
    let Some((serial, depth)) = outermost_variable(graph, tree, value, label) else { return Ok(None) };
    let stack = classes.census.stacks.get(&serial).map_or(&[][..], |stack| stack);
    let is_failed = Some(serial) == graph.failed.serial;
    let found = operation(graph, stack, depth, if is_failed { &graph.failed.locals } else { &[] });
    let (label, input) = found.map_or((label, None), |(label, input)| (label, Some(input)));
    let threads = match (is_failed && failed_bytes(graph, tree) >= bytes / 4 * 3, input) {
        (true, _) => None,
        (false, None) => return Ok(None),
        (false, Some(_)) => {
            let count = classes.census.stacks.values().filter(|stack| stack.contains(&label)).count();
            let thread = graph.threads.get(&serial).copied();
            Some((count as u64, thread_names(origin, graph, thread.as_slice())?.pop().flatten()))
        }
    };
    let class = classes.census.labels[label as usize].class;
    Ok(Some(OnStack { method: method(classes, label), class, input, threads }))
}

/// The thread whose variables alone lead to `value`, and the depth of the outermost frame that has one of them.
fn outermost_variable(graph: &Graph<'_>, tree: &Tree<'_>, value: u32, label: u32) -> Option<(u32, usize)> {
    let is_variable = |label| graph.classes.kind(label) == LabelKind::Method;
    // A collection in an outer frame's variable may have been reached through an inner frame's object.
    let path: BTreeSet<_> = is_variable(label).then(|| tree.ancestors(value).collect())?;
    let variables =
        graph.roots.iter().filter(|[_, object, label]| path.contains(object) && is_variable(*label));
    let own = graph.failed.locals.iter().filter(|(_, object)| path.contains(object));
    if let Some((depth, _)) = own.clone().max() {
        return (variables.count() <= own.count()).then_some((graph.failed.serial?, *depth));
    }
    // A root has the method of its variable, but not its thread.
    let methods: BTreeSet<_> = variables.map(|[.., label]| *label).collect();
    graph.threads.keys().filter(|serial| Some(**serial) != graph.failed.serial).find_map(|serial| {
        let stack = graph.classes.census.stacks.get(serial)?;
        let mut depths = methods.iter().map(|method| stack.iter().rposition(|label| label == method));
        Some((*serial, depths.try_fold(0, |outermost, depth| Some(depth?.max(outermost)))?))
    })
}

/// The bytes that the failed thread's variables lead to.
fn failed_bytes(graph: &Graph<'_>, tree: &Tree<'_>) -> u64 {
    let locals = graph.failed.locals.iter().map(|(_, object)| *object);
    let roots: BTreeSet<_> = locals.filter(|object| tree.parent[*object as usize] == ROOT).collect();
    roots.into_iter().map(|object| tree.below[object as usize]).fold(0, u64::saturating_add)
}

/// The method of the operation that the frame at `depth` is in, and its input.
fn operation(
    graph: &Graph<'_>,
    stack: &[u32],
    depth: usize,
    locals: &[(usize, u32)],
) -> Option<(u32, Input)> {
    let classes = graph.classes;
    let mut outer = stack.iter().enumerate().skip(depth);
    let listed = outer.find_map(|(at, label)| Some((at, input(&method(classes, *label))?)));
    // Any other method handles one record if its caller has that record in a variable.
    let records =
        classes.by_kafka_class(|_, name| matches!(name, "ConsumerRecord" | "ConnectRecord").then_some(()));
    let with_record =
        locals.iter().find(|(at, object)| *at > depth && records[graph.class(*object) as usize].is_some());
    let (last, input) = listed.or(with_record.map(|(at, _)| (at - 1, Input::Record)))?;
    // The frameworks of Kafka only pass the input on, so the first method beyond them names the operation.
    let passes_on = |label: u32| {
        let (class, member) = (classes.declaring(label), classes.member(label));
        let is_runtime = is_kafka(&class)
            && pattern!(r"\.(?:runtime|internals|serialization)\.|KafkaProducer$").is_match(&class);
        is_runtime
            || !classes.is_outside_jdk(label)
            || member.starts_with("lambda$")
            || class.contains("$$Lambda")
    };
    let callee = stack.get(depth..=last)?.iter().rev().find(|label| !passes_on(**label));
    Some((*callee.unwrap_or(&stack[last]), input))
}
