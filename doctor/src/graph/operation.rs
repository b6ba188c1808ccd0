//! Finds out whether only the failed thread's stack keeps a holder, and in which operation.
//!
//! That alone does not make a holder short-lived: the variables of `main` keep a whole application. They end with an
//! operation only if their frame is inside a call that handles one input.

use super::census::LabelKind;
use super::failure::frames;
use super::objects::Graph;
use crate::catalog::condition::Input;
use crate::catalog::is_kafka;
use crate::pattern::pattern;

/// The place of a holder on the failed thread's stack.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct OnStack {
    /// The operation, or else the method that has the variable.
    pub(crate) method: String,
    /// What the operation handles, if the variable ends with it.
    pub(crate) input: Option<Input>,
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

/// `root` is the object of the GC root at which a holder's path begins, and `label` names that root.
pub(super) fn of(graph: &Graph<'_>, root: u32, label: u32) -> Option<OnStack> {
    let (classes, locals, stack) = (graph.classes, &graph.failed.locals, frames(graph));
    let depths = locals.iter().filter(|(_, object)| *object == root).map(|(depth, _)| *depth);
    let is_variable = |label| classes.kind(label) == LabelKind::Method;
    let variables = graph.roots.iter().filter(|[_, object, label]| *object == root && is_variable(*label));
    let depth = depths.clone().max().filter(|_| is_variable(label) && variables.count() <= depths.count())?;
    let method = |label: u32| format!("{}.{}", classes.declaring(label), classes.member(label));
    let listed =
        stack.iter().enumerate().skip(depth).find_map(|(at, label)| Some((at, input(&method(*label))?)));
    // Any other method handles one record if its caller has that record in a variable.
    let records =
        classes.by_kafka_class(|_, name| matches!(name, "ConsumerRecord" | "ConnectRecord").then_some(()));
    let with_record =
        locals.iter().find(|(at, object)| *at > depth && records[graph.class(*object) as usize].is_some());
    let Some((at, input)) = listed.or(with_record.map(|(at, _)| (*at, Input::Record))) else {
        return Some(OnStack { method: method(label), input: None });
    };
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
    let last = if listed.is_some() { at } else { at - 1 };
    let callee = stack.get(depth..=last)?.iter().rev().find(|label| !passes_on(**label));
    Some(OnStack { method: method(*callee.unwrap_or(&stack[last])), input: Some(input) })
}
