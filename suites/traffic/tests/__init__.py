"""The negative controls of the traffic test."""
