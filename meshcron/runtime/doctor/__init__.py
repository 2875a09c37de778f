"""Makes the observations that `meshcron.cli.doctor` evaluates.

Start with `report.py` for those of a running agent, and `survey.py` for those that need no agent.
"""
