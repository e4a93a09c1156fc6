name: Run on Linux
description: Installs the toolchains, restores the cached dependencies, and runs a command as root.

inputs:
  command:
    description: The command, such as `.ci/run tests`.
    required: true
  cache:
    description: Jobs that name the same cache share their compiled dependencies.
    required: true
  save-cache:
    description: Whether this job updates that cache, or only reads it.
    default: "true"

runs:
  using: composite
  steps:
    - uses: actions/setup-node@v7
      with:
        node-version: 26
        cache: npm
        cache-dependency-path: clients/node/**/package-lock.json
    - uses: actions/setup-python@v7
      with:
        python-version: "3.15"
    - uses: actions/setup-java@v6
      with:
        distribution: temurin
        java-version: 25
        cache: maven
    - uses: actions/setup-go@v7
      with:
        go-version-file: clients/go/dev/go.mod
        cache-dependency-path: clients/go/**/go.sum
    - uses: ./.github/actions/install-rust
    - uses: Swatinem/rust-cache@v2
      with:
        shared-key: ${{ inputs.cache }}
        save-if: ${{ inputs.save-cache }}
    - name: Install micromamba, which brings actionlint and the servers that Debian lacks
      uses: mamba-org/setup-micromamba@v3
    - name: Allow user namespaces, in which some tests hide a part of the system
      run: sudo sysctl --write kernel.apparmor_restrict_unprivileged_userns=0
      shell: bash
    - name: Let the other users of some tests reach the checkout
      run: chmod o+x "$HOME"
      shell: bash

    # Maven ignores HOME, so root's repository becomes a link to the cached one.
    - name: Run the command as root, since some tests act as other users
      run: |
        mkdir -p "$HOME/.m2"
        sudo rm -rf ~root/.m2
        sudo ln -s "$HOME/.m2" ~root/.m2
        sudo --preserve-env env "PATH=$PATH" "HOME=$HOME" CI=true bash -c "$COMMAND"
      env:
        COMMAND: ${{ inputs.command }}
      shell: bash
    - name: Give the files back to the runner, which saves the caches
      if: always()
      run: sudo chown -R "$(id -u):$(id -g)" "$GITHUB_WORKSPACE" "$HOME"/{.cache,.cargo,.m2,.npm,go} || true
      shell: bash
