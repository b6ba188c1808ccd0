//! Heap dumps of every shape: written by hand, made after a published incident, and made by the JVMs that are at hand.

mod causes;
mod clients;
mod conditions;
mod entries;
mod facts;
mod figures;
mod graph;
mod holders;
mod hostile;
mod incident;
mod jvm;
mod kinds;
mod shapes;
mod writer;

use weir_doctor::account::Account;
use weir_doctor::diagnosis::Diagnosis;
use weir_doctor::evidence::Bundle;
use weir_doctor::heap::Heap;
use weir_doctor::language::Language;
use weir_doctor::model::Dump;
use weir_doctor::report::Json;
use weir_doctor::terminal::Layout;

/// A dump's part of the JSON report.
fn json(heap: &Heap, account: &Account) -> serde_json::Value {
    serde_json::to_value(Json { heap, account, language: Language::English }).unwrap()
}

/// A dump's part of the text report.
fn text(heap: &Heap, account: &Account) -> String {
    let dump = Dump { path: &heap.condition.path, heap, account };
    Diagnosis::of(&Bundle::default(), &[dump]).dump_text(&dump, Layout::default())
}
