//! The components of a node.
//!
//! Only `node` and `peer`, which route requests to the components, use this type. Each component receives
//! only its own dependencies, so its signature lists them.

use std::sync::Arc;

use crate::agenda::timers::Timers;
use crate::api::Executor;
use crate::backup::holder::Holder;
use crate::context::Context;
use crate::erasure::Erasure;
use crate::groups::Groups;
use crate::hibernation::Hibernation;
use crate::moves::Moves;
use crate::recovery::state::Recovery;
use crate::recovery::survivors::choice::Choices;
use crate::recovery::survivors::old_stores::OldStores;
use crate::sequence::Sequences;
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
