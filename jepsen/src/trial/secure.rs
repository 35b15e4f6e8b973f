//! TLS for the `redis` crate's cluster client, using the same connector as the naive client. The crate's own
//! TLS cannot override the server name.

use capstan_io::tls::Connector;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::Connect;
use redis::{AsyncConnectionConfig, Cmd, IntoConnectionInfo, Pipeline, RedisFuture, Value};
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

/// The TLS connector and connection timeout. They are global because the crate passes no context to
/// [`Connect`], and a process records only one run.
pub(super) static TLS: OnceLock<(Connector, Duration)> = OnceLock::new();

/// A connection to one node, encrypted if [`TLS`] is set.
#[derive(Clone)]
pub(super) struct NodeConnection(MultiplexedConnection);

impl Connect for NodeConnection {
    fn connect_with_config<'a, T>(info: T, config: AsyncConnectionConfig) -> RedisFuture<'a, Self>
    where
        T: IntoConnectionInfo + Send + 'a,
    {
        Box::pin(async move {
            let Some((connector, limit)) = TLS.get() else {
                return MultiplexedConnection::connect_with_config(info, config).await.map(Self);
            };
            let info = info.into_connection_info()?;
            let connected = tokio::time::timeout(*limit, async {
                let stream = connector.connect(&info.addr().to_string()).await?;
                MultiplexedConnection::new_with_config(info.redis_settings(), stream, config).await
            });
            let (connection, driver) = connected.await.map_err(io::Error::from)??;
            // It ends with the last clone of the connection.
            tokio::spawn(driver);
            Ok(Self(connection))
        })
    }
}

impl ConnectionLike for NodeConnection {
    fn req_packed_command<'a>(&'a mut self, command: &'a Cmd) -> RedisFuture<'a, Value> {
        self.0.req_packed_command(command)
    }

    fn req_packed_commands<'a>(
        &'a mut self,
        pipeline: &'a Pipeline,
        offset: usize,
        count: usize,
    ) -> RedisFuture<'a, Vec<Value>> {
        self.0.req_packed_commands(pipeline, offset, count)
    }

    fn get_db(&self) -> i64 {
        self.0.get_db()
    }
}
