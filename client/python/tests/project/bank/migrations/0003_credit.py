from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("bank", "0002_fence")]
    operations = [
        migrations.AddField(
            "Account", "credit", models.IntegerField(null=True, editable=False)
        )
    ]
