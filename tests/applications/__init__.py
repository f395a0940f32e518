"""Applications behind `ironkv proxy`, which must notice nothing but a pause while nodes are killed.

`python -m tests.applications` runs them all at the same time, unmodified and with their default settings.
`python -m tests.applications.growth` runs those that qualify for shards, while the cluster grows and shrinks.

    catalog         the applications, and the installation of those that the rest of the suite does not need
    running         the processes of one application, its jobs and its verdict
    campaign        the cluster, the proxy and the kills
    outages         `--outage S`: busy and idle workers wait through outages, beside those of a frozen Redis
    growth          two proxies, and kills on the way from no shards to three and back
    plain_clients   clients without a library, which check each reply and measure the pauses
    products        Gitea, Traefik and the others of docs/guides/applications.md, for their nightly test
    programs/       the least code that uses each library

A program reads job numbers from its input, submits each as a job, and then prints the number. In the
campaigns, it finds the proxy's URL in `URL`, and whoever carries out the job appends the number to the file
`DONE`. If `REMEDY` is set, the program uses the settings that it needs with shards. The value makes
the hash tag of its keys unique. `JOB_S` says how many seconds a job takes.
"""
