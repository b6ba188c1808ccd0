//! Changes of broker configs. Validating and applying one may read key stores and run config providers, so neither is done on
//! the thread of a standalone server's controller.

use tokio::sync::Mutex;
use weir_metadata::controller::{BrokerRefusals, Controller, ControllerResult};
use weir_metadata::image::resource_type;
use weir_protocol::messages::ErrorCode;

use super::error::ConnectionError;
use super::request::Request;
use crate::cluster::quorum::{ControllerError, ControllerHandle};

/// Is held while a change of broker configs is validated, so that slow ones do not occupy all blocking threads. A standalone
/// server holds it until the change is in force, so that the next one is validated against it.
pub(super) static TURN: Mutex<()> = Mutex::const_new(());

/// The type, name, error code and error message of a resource in a response.
pub(super) type ResourceResult = (i8, String, ErrorCode, Option<String>);

/// Runs `alter` on a standalone server's controller, and returns once its changes are in force. If it `names_broker`, a trial
/// on a blocking thread validates the broker's configs first, and `results_of` reads the response of that trial.
pub(super) async fn command<R: Send + 'static>(
    request: &mut Request,
    controller: &ControllerHandle,
    names_broker: bool,
    alter: impl Fn(Controller<'_>) -> ControllerResult<R> + Clone + Send + 'static,
    results_of: fn(R) -> Vec<ResourceResult>,
) -> Result<Result<R, ControllerError>, ConnectionError> {
    if !names_broker {
        return Ok(request.command(controller, alter).await);
    }
    let turn = TURN.lock().await;
    let (image, config, trial) = (request.broker.image(), request.broker.config.load_full(), alter.clone());
    let validate = move || {
        let refusals: BrokerRefusals = (results_of(trial(Controller::new(&image, &config)).reply)
            .into_iter())
        .filter(|(kind, _, code, _)| *kind == resource_type::BROKER && !code.is_ok())
        .map(|(_, name, code, message)| (name, (code, message.unwrap_or_default())))
        .collect();
        (refusals, turn)
    };
    let (refusals, _turn) = request.block(validate).await?;
    let altered = request.command(controller, move |it| alter(it.with_broker_refusals(&refusals))).await;
    let mut changes = request.broker.metadata.config_changes.subscribe();
    // The wait cannot fail, because the request keeps the broker alive.
    let _ = changes.wait_for(|it| !it.is_pending()).await;
    Ok(altered)
}
