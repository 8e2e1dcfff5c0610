//! Calls the service behind a unary admin method, in the same way for gRPC and for HTTP/JSON.

/// Calls a method on an `Api` for an authorized `Call`, and audits it if it is a change.
macro_rules! dispatch {
    ($api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {{
        let request = $request;
        let change = $call.begin(&request)?;
        let result = dispatch!(@invoke $api, $call, $service.$method(request));
        $crate::admin::call::finish(change, result)
    }};
    // Until recovery has finished, only the `Node` service is available.
    (@invoke $api:expr, $call:expr, node.$method:ident($request:expr)) => {
        match $api {
            Api::Starting(startup) => startup.$method($request).await,
            Api::Running(services) => services.node().$method($request).await,
        }
    };
    (@invoke $api:expr, $call:expr, security.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.security($call).$method($request).await,
            Err(error) => Err(error),
        }
    };
    (@invoke $api:expr, $call:expr, $service:ident.$method:ident($request:expr)) => {
        match $api.services() {
            Ok(services) => services.$service().$method($request).await,
            Err(error) => Err(error),
        }
    };
}

pub(super) use dispatch;
