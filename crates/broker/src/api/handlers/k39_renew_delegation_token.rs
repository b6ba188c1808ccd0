//! RenewDelegationToken: the owner or a renewer prolongs a token, up to its maximum lifetime.

use std::sync::Arc;

use weir_protocol::messages::RenewDelegationTokenRequest;

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::tokens::change_expiry;
use crate::broker::StandaloneRole;
use crate::runtime::now_ms;

pub(crate) async fn handle(mut request: Request, role: Arc<StandaloneRole>) -> Responded {
    let asked = request.decode(RenewDelegationTokenRequest::decode)?;
    change_expiry(request, &role, &asked.hmac, move |controller, id, principal| {
        controller.renew_token(id, principal, asked.renew_period_ms, now_ms())
    })
    .await
}
