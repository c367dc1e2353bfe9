//! Lets another program load the cluster of an unattended episode.

use futures_util::future::LocalBoxFuture;

use crate::cluster::Cluster;
use crate::world::WorldOptions;

/// A load whose requests stay out of the history. The checks that cover all channels still cover its data.
pub trait Companion {
    fn configure(&self, options: WorldOptions) -> WorldOptions;

    /// Returns when the load runs. The episode's clients and faults begin afterward.
    fn start<'a>(&'a mut self, cluster: &'a Cluster) -> LocalBoxFuture<'a, Result<(), String>>;

    /// Ends the load after the last fault, and describes the guarantees that it saw broken.
    fn stop(&mut self) -> LocalBoxFuture<'_, Vec<String>>;
}
