"""A Django view that answers for every outcome of its lock."""

import fencelock
from django.db import connection, transaction
from django.http import JsonResponse

from .models import Account


@transaction.non_atomic_requests
def withdraw(request, account_id):
    try:
        with fencelock.lock(f"accounts/{account_id}", timeout=30) as lock:
            with lock.transaction(connection, model=Account) as db:
                account = Account.objects.using(db.alias).get(id=account_id)
                account.balance -= int(request.POST["amount"])
                account.save(update_fields=["balance"])
    except (fencelock.LockedError, fencelock.StaleError, fencelock.ConflictError):
        return JsonResponse({"error": "nothing was withdrawn: try again"}, status=409)
    except fencelock.UnavailableError:
        return JsonResponse(
            {"error": "nothing was withdrawn: try again later"}, status=503
        )
    except fencelock.UncertainError:
        return JsonResponse(
            {"error": "check the balance before you try again"}, status=500
        )
    except fencelock.LostError as lost:
        if not lost.completed:  # the commit may have got no answer
            return JsonResponse(
                {"error": "check the balance before you try again"}, status=500
            )
        # The fence has admitted the withdrawal, so it is valid.
    return JsonResponse({"balance": account.balance})
