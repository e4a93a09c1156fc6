-- A fragment: a token counter below this is low, and nothing is granted until it is raised.
local MIN_COUNTER = 1e12
