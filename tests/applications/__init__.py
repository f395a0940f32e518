"""Applications behind `ironkv proxy`, which must notice nothing but a pause while nodes are killed.

`python -m tests.applications` runs them all at the same time, unmodified and with their default settings.

    catalog    the applications, and the installation of those that the rest of the suite does not need
    running    the processes of one application, its jobs and its verdict
    campaign   the cluster, the proxy and the kills
    programs/  the least code that uses each library

A program finds the proxy's URL in `URL`. It reads job numbers from its input, submits each as a job, and then
prints the number. Whoever carries out the job appends the number to the file `DONE`.
"""
