name: Bug report
description: meshcron does something other than what its manual says.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: |
        **This report is public.** Report a vulnerability privately instead, on the **Security** tab.
  - type: textarea
    id: problem
    attributes:
      label: Problem
      description: What happened, and what did you expect?
    validations:
      required: true
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: The commands or requests, and the settings of the job. Say if the problem occurs only sometimes.
  - type: textarea
    id: version
    attributes:
      label: Version
      description: The output of `meshcron --version`, your distribution, and how you installed meshcron.
      render: text
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Diagnosis
      description: >-
        The output of `meshcron doctor`, run as root on the affected machine. It changes nothing, and also works while
        the agent is stopped. If you cannot run it, say why.
        **Remove secrets before you paste it.** It can quote the commands of jobs, invalid configuration values and
        the errors of receivers, including any password or token in them. It also names machines, addresses and jobs.
      render: text
    validations:
      required: true
  - type: textarea
    id: log
    attributes:
      label: Log
      description: >-
        The agent's log around the time of the problem, such as from `journalctl -u meshcron`.
        **Remove secrets here too.** Never paste a cluster key, a token, an invitation code, or a sign-in or ping URL.
      render: text
