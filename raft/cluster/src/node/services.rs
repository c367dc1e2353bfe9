//! The components of a node.
//!
//! Only `node` and `peer`, which route requests to the components, use this type. Each component receives
//! only its own dependencies, so its signature lists them.

use std::sync::Arc;

use crate::api::Executor;
use crate::context::Context;
use crate::controllers::backup::holder::Holder;
use crate::controllers::erasure::Erasure;
use crate::controllers::hibernation::Hibernation;
use crate::controllers::moves::Moves;
use crate::groups::Groups;
use crate::groups::group::sequence::Sequences;
use crate::groups::recovery::survivors::choice::Choices;
use crate::groups::recovery::survivors::old_stores::OldStores;
use crate::groups::timers::Timers;
use crate::health::recovery::Recovery;
use crate::witness::Witness;

pub(crate) struct Services {
    pub(crate) ctx: Arc<Context>,
    pub(crate) recovery: Arc<Recovery>,
    pub(crate) witness: Arc<Witness>,
    pub(crate) groups: Arc<Groups>,
    pub(crate) hibernation: Arc<Hibernation>,
    pub(crate) erasure: Arc<Erasure>,
    pub(crate) moves: Arc<Moves>,
    pub(crate) backup: Arc<Holder>,
    pub(crate) choices: Choices,
    pub(crate) old_stores: Arc<OldStores>,
}

impl Services {
    pub(crate) fn new(
        recovery: Arc<Recovery>,
        witness: Arc<Witness>,
        sequences: Sequences,
        executor: Arc<dyn Executor>,
    ) -> Arc<Services> {
        let ctx = Arc::clone(&witness.ctx);
        let timers = Arc::new(Timers::new(executor));
        let groups = Groups::new(&ctx, &recovery, &witness, &timers, sequences);
        Arc::new(Services {
            hibernation: Hibernation::new(&groups, &recovery),
            erasure: Erasure::new(&groups, &recovery, &witness),
            moves: Moves::new(&groups),
            backup: Holder::new(&groups, &recovery),
            choices: Choices::new(&witness),
            old_stores: OldStores::new(&witness),
            ctx,
            recovery,
            witness,
            groups,
        })
    }
}
