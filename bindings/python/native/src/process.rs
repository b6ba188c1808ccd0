//! The threads and the memory limit that the consumers of a Python process share.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use weir_bridge::Allocator;

#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// The threads and the memory limit that Python consumers share. `_native.pyi` documents its methods.
#[pyclass(module = "weir._native", frozen)]
pub(crate) struct Process(pub(crate) Arc<weir_bridge::Process>);

#[pymethods]
impl Process {
    #[new]
    #[pyo3(signature = (limit))]
    fn new(limit: Option<String>) -> PyResult<Self> {
        let process = limit.as_deref().map(weir_bridge::Process::with_limit).transpose();
        Ok(Self(Arc::new(process.map_err(|error| PyValueError::new_err(error.message))?.unwrap_or_default())))
    }

    fn counters(&self) -> BTreeMap<&'static str, usize> {
        let it = self.0.metrics();
        BTreeMap::from([
            ("limit_bytes", it.limit_bytes),
            ("used_bytes", it.used_bytes),
            ("peak_bytes", it.peak_bytes),
            ("consumers", it.consumers),
            ("waiters", it.waiters),
        ])
    }
}
