"""Dependencies between jobs (`after`): their names, the records of upstream jobs, and the runs that wait."""
