"""A sale by buyers in five languages, while their lock fails."""
