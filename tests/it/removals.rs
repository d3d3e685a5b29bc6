//! A member that an operator has removed stays removed.
