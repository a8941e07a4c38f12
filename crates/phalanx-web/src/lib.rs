#![doc = include_str!("../README.md")]

mod api;
mod assets;
mod auth;
mod budget;
mod connector;
mod json;
mod openapi;
mod origin;
mod query;
mod record;
mod request;
mod response;
mod route;
mod routes;
mod samples;
mod server;
mod shared;
mod shares;
mod stream;
mod tls;
mod tokens;
mod upload;
mod web;

#[doc(hidden)]
pub use auth::{bearer, is_same};
#[doc(hidden)]
pub use record::{Record, Recorder};
pub use server::HttpServer;
pub use tls::HttpCertificate;
pub use web::Web;
