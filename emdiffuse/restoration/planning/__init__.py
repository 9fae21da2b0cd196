"""Planning: what is to be restored, with which settings and on which grid."""
