"""Loop of one shard: own partitions, look ahead, and fire due triggers."""
