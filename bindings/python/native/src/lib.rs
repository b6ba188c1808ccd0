//! `weir._native`: the bridge's consumer and its records as Python objects. The package `weir` adds confluent-kafka's interface.

mod consumer;
mod convert;
mod message;
mod process;
mod request;

use pyo3::prelude::*;

#[pymodule]
fn _native(module: &Bound<'_, PyModule>) -> PyResult<()> {
    module.add("__version__", env!("CARGO_PKG_VERSION"))?;
    module.add_class::<consumer::Consumer>()?;
    module.add_class::<message::Message>()?;
    module.add_class::<process::Process>()?;
    module.add_class::<request::Request>()
}
