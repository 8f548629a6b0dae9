# Deploys the files in the directory config to the keys under config/. Save it as .github/workflows/pontoon.yml.
# docs/git.md explains the runner, the secrets and the approval.
name: Configuration

on:
  pull_request:
  push:
    branches: [main]
  workflow_dispatch:
  schedule:
    - cron: "0 5 * * *"

permissions:
  contents: read

env:
  PONTOON_ENDPOINTS: https://10.0.0.1:9121,https://10.0.0.2:9121,https://10.0.0.3:9121
  PONTOON_CA: ca.pem

jobs:
  # Shows what a deploy would change. Exit code 4 means only that some keys differ.
  diff:
    if: github.event_name != 'schedule'
    runs-on: self-hosted
    env:
      PONTOON_TOKEN: ${{ secrets.PONTOON_READ_TOKEN }}
    outputs:
      guard: ${{ steps.diff.outputs.guard }}
    steps:
      - uses: actions/checkout@v6
      - id: diff
        run: |
          pontoon diff config --prefix config/ --delete --trim-line-break > review.txt || [ $? = 4 ]
          cat review.txt
          echo "guard=$(awk 'END { print $NF }' review.txt)" >> "$GITHUB_OUTPUT"

  # Makes exactly the changes that the job diff has shown, once a reviewer of the environment has approved them.
  apply:
    if: github.ref == 'refs/heads/main'
    needs: diff
    runs-on: self-hosted
    environment: production
    env:
      PONTOON_TOKEN: ${{ secrets.PONTOON_WRITE_TOKEN }}
      GUARD: ${{ needs.diff.outputs.guard }}
    steps:
      - uses: actions/checkout@v6
      - run: pontoon apply config --prefix config/ --delete --trim-line-break --if-revision "$GUARD" --yes

  # Fails if somebody has changed a key without a commit.
  drift:
    if: github.event_name == 'schedule'
    runs-on: self-hosted
    env:
      PONTOON_TOKEN: ${{ secrets.PONTOON_READ_TOKEN }}
    steps:
      - uses: actions/checkout@v6
      - run: pontoon diff config --prefix config/ --delete --trim-line-break --names-only
