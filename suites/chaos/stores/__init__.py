"""The servers of each store. They report their own state, without the help of Leasehold."""
