"""A plan tells how much of an earlier result it has kept."""

import json

import numpy as np
from made_up_plans import plan_for, volume_of

from emdiffuse.restoration.running.written import describe_kept
from emdiffuse.stores.array import slab_depth


def test_kept_part_is_a_percentage_of_all_slabs_with_the_partial_last_one(tmp_path):
    depth = 3 * slab_depth((10_000, 16, 16)) + 1
    plan = plan_for(volume_of(np.zeros((depth, 16, 16), np.uint8)), images=True).but(folder=tmp_path)
    assert not describe_kept(plan)
    plan.kept_file.parent.mkdir(parents=True, exist_ok=True)
    plan.kept_file.write_text(json.dumps([0, 1, 2]))
    assert describe_kept(plan).startswith("75 %")
