"""Seeds and scenes of simulated clusters."""
