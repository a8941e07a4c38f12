#![doc = include_str!("../README.md")]

mod answer;
mod api;
mod asked;
mod assets;
mod departures;
mod login;
mod lookout;
mod query;
mod record;
mod route;
mod routes;
mod samples;
mod server;
mod shared;
mod shares;
mod site;
mod stream;
mod tokens;
mod upload;
mod way;
mod web;

#[doc(hidden)]
pub use login::{bearer, is_same};
#[doc(hidden)]
pub use record::{Record, Recorder};
pub use server::HttpServer;
pub use web::Web;
