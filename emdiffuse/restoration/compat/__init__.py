"""The parts of a restoration that only earlier versions need; new work uses none of them.

* `plans` translates old plans.
* `begun` recognises restorations that earlier versions began in another way, and `tile_store` finishes them.

They are here and not in `emdiffuse.compat`, because that lies below the stages and cannot import them.
"""
