contact_links:
  - name: Report a vulnerability
    url: https://github.com/tenure-go/tenure/blob/main/SECURITY.md
    about: Report security problems privately, not in an issue.
