"""Choose the steps that restore an input, from the user's request and a survey of the data."""
