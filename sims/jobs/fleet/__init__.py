"""The search for jobs in fleets that keep replacing their machines."""
