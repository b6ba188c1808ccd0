//! ExpireDelegationToken: the owner or a renewer sets a token's expiration, or removes it.

use std::sync::Arc;

use weir_protocol::messages::ExpireDelegationTokenRequest;

use crate::api::outcome::Responded;
use crate::api::request::Request;
use crate::api::tokens::change_expiry;
use crate::broker::StandaloneRole;
use crate::runtime::now_ms;

pub(crate) async fn handle(mut request: Request, role: Arc<StandaloneRole>) -> Responded {
    let asked = request.decode(ExpireDelegationTokenRequest::decode)?;
    change_expiry(request, &role, &asked.hmac, move |controller, id, principal| {
        controller.expire_token(id, principal, asked.expiry_time_period_ms, now_ms())
    })
    .await
}
