# Makes one cluster of the Debian servers in the group "meshcron". See docs/fleet.md.
# It needs cluster.key, meshcron.deb and jobs.yaml in its directory.
- name: Install meshcron
  hosts: meshcron
  become: true
  gather_facts: false
  tasks:
    - name: Create the configuration directory
      ansible.builtin.file: {path: /etc/meshcron/conf.d, state: directory, mode: "0755"}

    # The package starts the agent, and an agent without a key forms a cluster of its own.
    - name: Copy the cluster key
      ansible.builtin.copy:
        src: cluster.key
        dest: /etc/meshcron/cluster.key
        mode: "0600"
        force: false # keeps the new key after "meshcron key rotate"
      no_log: true
      diff: false

    - name: Write the configuration
      ansible.builtin.copy:
        dest: /etc/meshcron/conf.d/fleet.toml
        mode: "0644"
        # With an invalid file, no agent would start after the next boot. A new server has no meshcron yet.
        validate: sh -c '! command -v meshcron || meshcron config list --config %s'
        content: |
          # Ansible overwrites this file.
          tag = {{ meshcron_tags | default([]) | to_json }}
          {% for key, value in meshcron_config | default({}) | dictsort %}
          {{ key }} = {{ value | to_json }}
          {% endfor %}

    - name: Copy the package
      ansible.builtin.copy: {src: meshcron.deb, dest: /var/cache/meshcron.deb, mode: "0644"}

    # An upgrade here would restart all agents at once. Use scripts/upgrade-rolling.
    - name: Install the package if it is missing
      ansible.builtin.command:
        cmd: apt-get install --yes -o DPkg::Lock::Timeout=300 /var/cache/meshcron.deb
        creates: /usr/bin/meshcron
      environment: {DEBIAN_FRONTEND: noninteractive}
      register: package

    - &skip_without_agent
      name: With --check, skip a server that has no agent yet
      ansible.builtin.meta: end_host
      when: ansible_check_mode and package is changed

    - name: Start the service
      ansible.builtin.systemd: {name: meshcron, enabled: true, state: started}

- name: Activate the configuration, one server at a time
  hosts: meshcron
  become: true
  gather_facts: false
  serial: 1
  tasks:
    - *skip_without_agent

    # Unlike a handler, this also finds the changes of a run that was interrupted.
    - name: Compare the configuration with the running agent
      ansible.builtin.command: meshcron config list --json
      register: config
      changed_when: false
      check_mode: false

    # The state is unknown while an agent moves to another cluster. It keeps its old configuration there.
    - name: Restart the agent
      ansible.builtin.systemd: {name: meshcron, state: restarted}
      when: config.stdout | from_json | selectattr('state', 'in', ['needs_restart', 'needs_reload', 'unknown']) | list != []

    - name: Wait until the agent is ready
      ansible.builtin.command: meshcron status
      register: status
      until: status.rc == 0
      retries: 30
      delay: 2
      changed_when: false
      check_mode: false

- name: Apply the jobs
  hosts: meshcron
  become: true
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - *skip_without_agent

    # A server in a cluster of its own is ready, too.
    - name: Check that all servers are in one cluster
      ansible.builtin.command: meshcron status --json
      register: status
      until: status.rc == 0 and (status.stdout | from_json).mesh.members >= servers | length
      vars: {servers: "{{ ansible_play_hosts if ansible_check_mode else groups.meshcron }}"}
      retries: 15
      delay: 2
      changed_when: false
      check_mode: false

    - name: Copy jobs.yaml
      ansible.builtin.copy: {src: jobs.yaml, dest: /etc/meshcron/fleet-jobs.yaml, mode: "0600"}
      run_once: true

    # Without --yes, --prune refuses a file that has no jobs.
    - name: Apply jobs.yaml on one server
      ansible.builtin.command:
        cmd: meshcron apply -f /etc/meshcron/fleet-jobs.yaml --source fleet --prune --json
        stdin: "\n" # replaces the terminal of ssh, on which --prune would ask for confirmation
      run_once: true
      register: applied
      changed_when: applied.rc == 0 and applied.stdout | from_json | rejectattr('action', '==', 'same') | list != []

    - name: Show the warnings about the jobs
      ansible.builtin.debug: {var: applied.stderr_lines}
      run_once: true
      when: applied.stderr != ""
