//! Describes a route of the HTTP API: its method, path, query parameters, and the types of its request and response.

use std::marker::PhantomData;

use reqwest::Method;
use schemars::{Schema, SchemaGenerator};
use serde::Serialize;
use serde_json::Value;

use crate::Request;

/// A route whose request body has the type `B`, and whose response body has the type `R`. `()` means no body.
pub struct Endpoint<B, R> {
    pub operation: Operation,
    pub(crate) types: PhantomData<fn(B) -> R>,
}

/// The untyped description of an [`Endpoint`], from which the OpenAPI description is generated.
#[derive(Debug)]
pub struct Operation {
    /// The name of the endpoint's constant. In lowercase, it is the OpenAPI operation ID.
    pub name: &'static str,
    /// The group of related operations, such as `certificates`.
    pub tag: &'static str,
    /// The first sentence is the summary.
    pub description: &'static str,
    pub method: Method,
    /// The path pattern. A segment in braces is a variable.
    pub path: &'static str,
    /// The query parameters, except those that every route accepts.
    pub parameters: &'static [Parameter],
    pub request_schema: fn(&mut SchemaGenerator) -> Schema,
    pub response_schema: fn(&mut SchemaGenerator) -> Schema,
}

/// A query parameter.
#[derive(Clone, Copy, Debug)]
pub struct Parameter {
    pub name: &'static str,
    pub kind: ParameterType,
    pub description: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ParameterType {
    Boolean,
    Integer,
    String,
}

impl<B, R> Endpoint<B, R> {
    /// Starts a request without a body.
    pub fn request(&'static self) -> Request<R> {
        Request::new(&self.operation)
    }

    /// Starts a request with a body that is already encoded, such as a backup.
    pub fn with_encoded_body(&'static self, body: impl Into<Vec<u8>>) -> Request<R> {
        Request { body: Some(body.into()), ..self.request() }
    }
}

impl<B: Default + Serialize, R> Endpoint<B, R> {
    /// Starts a request with JSON that is not built from `B`, such as a user's file or an
    /// [edited response](crate::Response::edited).
    pub fn with_json(&'static self, body: &Value) -> Request<R> {
        self.with_encoded_body(body.to_string())
    }

    /// Starts a request with a JSON body. Fields that have their default value are omitted, because a server of the
    /// previous release rejects the fields that it does not know.
    pub fn with_body(&'static self, body: &B) -> Request<R> {
        let encode = |body: &B| serde_json::to_value(body).expect("request types have only string keys");
        let mut body = encode(body);
        let default = encode(&B::default());

        if let Value::Object(fields) = &mut body {
            fields.retain(|name, value| default.get(name) != Some(value));
        }
        self.with_json(&body)
    }
}

/// Declares endpoints as `NAME: METHOD "path" (request type) -> response type, [query parameters];`. `paths` names
/// the list of their paths.
macro_rules! endpoints {
    (tag: $tag:literal, paths: $paths:ident; $(
        $(#[doc = $summary:literal])+
        $name:ident: $method:ident $path:literal ($($body:ty)?) -> $response:ty $(, $parameters:expr)?;
    )*) => {
        pub(super) const $paths: &[&str] = &[$($path),*];
        $(
            $(#[doc = $summary])+
            #[doc = concat!("\n`", stringify!($method), " ", $path, "`")]
            pub static $name: $crate::Endpoint<endpoints!(@type $($body)?), $response> = $crate::Endpoint {
                operation: $crate::Operation {
                    name: stringify!($name),
                    tag: $tag,
                    description: concat!($($summary),+),
                    method: reqwest::Method::$method,
                    path: $path,
                    parameters: &endpoints!(@list $($parameters)?),
                    request_schema: schemars::SchemaGenerator::subschema_for::<endpoints!(@type $($body)?)>,
                    response_schema: schemars::SchemaGenerator::subschema_for::<$response>,
                },
                types: std::marker::PhantomData,
            };
        )*
    };
    (@type) => { () };
    (@type $body:ty) => { $body };
    (@list) => { [] };
    (@list $parameters:expr) => { $parameters };
}
pub(crate) use endpoints;
