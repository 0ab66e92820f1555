//! The hash tree with which two nodes find the keys in which they differ. Broadcast mode uses it,
//! too, so it is defined below both modes.

pub use crate::hash_tree::{Bucket, BucketSet, HashTree};
