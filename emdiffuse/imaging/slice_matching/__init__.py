"""Match the tissue of two slices, for the alignment of a stack and for the search for its damage."""
