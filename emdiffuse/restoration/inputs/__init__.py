"""What a network is given: the slices of a tile, its noise, and the form in which it sees them."""
