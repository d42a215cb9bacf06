name: Languages
description: Installs what the clients are built and tested with, and micromamba, with which test/setup.sh installs MySQL.

runs:
  using: composite
  steps:
    # conda-forge's programs run both on Ubuntu and in a Debian container.
    - uses: mamba-org/setup-micromamba@v3
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
    - shell: bash
      run: |
        home=$RUNNER_TEMP/languages
        micromamba create --yes --prefix "$home" --override-channels --channel conda-forge python=3.15 nodejs=26 openjdk=25
        echo "$home/bin" >>"$GITHUB_PATH"
        echo "JAVA_HOME=$home/lib/jvm" >>"$GITHUB_ENV"
    - uses: stCarolas/setup-maven@v5.1
      with:
        maven-version: 3.10.3
