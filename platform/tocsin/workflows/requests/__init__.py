"""Rules for starts and updates that the client, the API and the simulator share."""
