//! The OpenAPI document of the HTTP/JSON API, generated from the table of methods.

use serde_json::{Map, Value, json};

use crate::error::{AdminError, Code};
use crate::methods::{Form, METHODS, Method, Verb};

/// The whole document, in OpenAPI 3.1.
pub fn document(version: &str) -> Value {
    let mut paths = Map::new();
    for method in METHODS {
        let verb = match method.verb {
            Verb::Get => "get",
            Verb::Post => "post",
        };
        paths.insert(method.path.to_owned(), json!({ verb: operation(method) }));
    }

    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Chronik admin API",
            "version": version,
            "description": "Inspects and manages a Chronik cluster. The same methods are served as gRPC `chronik.admin.v1` on the same port. Over TLS a caller needs a client certificate, a bearer token or Basic authentication, and the role in `x-role`.",
        },
        "paths": paths,
        "components": { "schemas": { "Error": schemars::schema_for!(AdminError) } },
    })
}

fn operation(method: &Method) -> Value {
    let mut operation = json!({
        "operationId": format!("{}.{}", method.service, method.rpc),
        "summary": method.summary,
        "tags": [method.service],
        "x-impact": method.impact,
        "x-role": method.role.map_or("none".to_owned(), |role| role.to_string()),
        "responses": responses(method),
    });

    let request = (method.request)().to_value();
    match method.verb {
        Verb::Get => operation["parameters"] = parameters(&request),
        Verb::Post => {
            operation["requestBody"] = json!({
                "required": true,
                "content": { "application/json": { "schema": request } },
            });
        }
    }

    operation
}

/// Returns a request's fields as query parameters; all are simple and optional.
fn parameters(request: &Value) -> Value {
    let none = Map::new();
    let fields = request["properties"].as_object().unwrap_or(&none);
    let parameter = |(name, schema): (&String, &Value)| {
        let mut parameter = json!({
            "name": name,
            "in": "query",
            "required": false,
            "schema": schema,
        });
        if let Some(text) = schema["description"].as_str() {
            parameter["description"] = text.into();
        }
        parameter
    };
    fields.iter().map(parameter).collect()
}

fn responses(method: &Method) -> Value {
    let mut responses = Map::new();
    let (description, form, schema) = match method.form {
        Form::Lines => (
            "One object per line, until the client disconnects.",
            "application/x-ndjson",
            (method.response)().to_value(),
        ),
        Form::Object => (
            "The response.",
            "application/json",
            (method.response)().to_value(),
        ),
        Form::Bytes => (
            "The file.",
            "application/octet-stream",
            json!({ "type": "string", "format": "binary" }),
        ),
    };

    let success = json!({
        "description": description,
        "content": { form: { "schema": schema } },
    });
    responses.insert("200".to_owned(), success);

    let error = json!({
        "description": "An error.",
        "content": { "application/json": { "schema": { "$ref": "#/components/schemas/Error" } } },
    });

    // Several codes share a status: it is described once.
    for code in Code::ALL {
        responses.insert(code.http().to_string(), error.clone());
    }
    for status in ["405", "413"] {
        responses.insert(status.to_owned(), error.clone());
    }

    Value::Object(responses)
}
