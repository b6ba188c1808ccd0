//! Groups over the wire: members join, sync, beat, commit, leave and come back, in every version of each API; what they
//! committed survives a restart; and whatever they do, the groups' share of memory ends at 0.

mod hostile;
mod member;
mod membership;
mod offsets;
mod pool;
mod restart;
mod versions;
