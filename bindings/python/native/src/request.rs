//! An operation that runs in the background until Python collects its result.

use parking_lot::Mutex;
use pyo3::prelude::*;

/// Makes the Python object for a result, once the thread is attached to the interpreter again.
pub(crate) type Outcome = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;

/// A running background operation. Python gets its result from `Consumer.wait`.
#[pyclass(module = "weir._native", frozen, generic)]
pub(crate) struct Request(pub(crate) Mutex<weir_bridge::Request<Outcome>>);

impl Request {
    pub(crate) fn new<T: Send + 'static>(
        request: weir_bridge::Request<T>,
        convert: fn(Python<'_>, T) -> PyResult<Py<PyAny>>,
    ) -> Self {
        Self(Mutex::new(
            request.map(move |value| Box::new(move |py: Python<'_>| convert(py, value)) as Outcome),
        ))
    }

    pub(crate) fn without_value(request: weir_bridge::Request<()>) -> Self {
        Self::new(request, |py, ()| Ok(py.None()))
    }
}
