# Proposes updates, for which the workflow `test` runs. Cargo keeps to `rust-version` where it can.
version: 2
updates:
  - package-ecosystem: cargo
    directory: /
    schedule:
      interval: weekly
    # A release that is withdrawn as malicious or broken usually is within days.
    cooldown:
      default-days: 7
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      # These decide what a node stores and tells its peers. Raise them by hand, and try the rolling upgrade.
      - dependency-name: openraft*
      - dependency-name: sled
  - package-ecosystem: github-actions
    directory: /
    schedule:
      interval: monthly
