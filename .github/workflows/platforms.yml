# Linux runs the quick tier. macOS and Windows run tests/platforms/tour.py with a plain installation.
name: Platforms

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

jobs:
  linux:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: pip install -e '.[test]'
      - run: trial -j2 tests

  lowest-bounds:
    runs-on: ubuntu-latest
    timeout-minutes: 40
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.14"
      - run: pip install uv
      - run: python tests/platforms/lowest.py

  macos:
    runs-on: macos-latest
    timeout-minutes: 20
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - run: pip install .
      - run: python tests/platforms/tour.py
      - run: nebula demo --any-port

  windows:
    runs-on: windows-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        python: ["3.14", "3.15"]
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: ${{ matrix.python }}
      - uses: Vampire/setup-wsl@v7
        with:
          distribution: Ubuntu-24.04
          wsl-version: 2
          additional-packages: pipx
      - name: Install the client on Windows
        run: pip install .
      - name: Install the broker in WSL
        run: wsl bash -c 'cp -r . /opt/source && pipx run uv venv --seed -p 3.14 /opt/nebula && /opt/nebula/bin/pip install /opt/source'
      - name: Run the tour against that broker
        run: |
          Start-Process wsl -ArgumentList /opt/nebula/bin/nebula, dev
          curl.exe --silent --fail --retry 60 --retry-all-errors --retry-delay 1 http://127.0.0.1:8001/readyz
          python tests/platforms/tour.py 127.0.0.1:7001
