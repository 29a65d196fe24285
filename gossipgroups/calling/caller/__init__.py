"""The calling side: `transports` for httpx, and `clients` for any other protocol.

The modules use each other as follows:

    transports, pools, bodies --> exchange --> destination, sealed_attempt
    clients --> connector
    destination, clients --> named, router
    router --> outcomes --> roster
"""
